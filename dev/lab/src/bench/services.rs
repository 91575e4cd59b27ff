//! Runs the publishers and the migrations of a benchmark.

use super::environment::{Environment, Part};
use crate::service_process::{ServiceProcess, run_once};

pub(super) const URL_SETTING: &str = "BREW__SOURCES__BENCH__URL";

/// Starts a publisher with the `extra` settings, for the outbox of the benchmark scenario `part`.
pub(crate) fn start_publisher(
    env: &Environment,
    part: Part,
    extra: &[(&str, String)],
) -> anyhow::Result<ServiceProcess> {
    let url = (URL_SETTING, env.url(part)?);
    let settings = [url, ("BREW__KAFKA__BROKERS", env.kafka()?.brokers)];
    ServiceProcess::start("outbox-publisher", &[&settings, extra].concat())
}

/// Creates the database of the benchmark scenario `part`. Then installs an outbox in it the way a user would, by
/// running `outbox-publisher migrate`.
pub(crate) async fn create_outbox(env: &Environment, part: Part) -> anyhow::Result<tokio_postgres::Client> {
    let client = env.create_database(part).await?;
    let url = || anyhow::Ok((URL_SETTING, env.url(part)?));
    run_once("outbox-publisher", &["migrate", "--name", &env.outbox(part)], url()?).await?;
    if part == Part::Cdc {
        run_once("outbox-publisher", &["setup-cdc"], url()?).await?;
    }
    Ok(client)
}
