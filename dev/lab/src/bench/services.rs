//! Runs the publishers and the migrations of a benchmark.

use std::process::Stdio;

use anyhow::{Context, bail};
use local_dev::service_command;

use super::environment::{Environment, Part};
use crate::service_process::ServiceProcess;

/// Starts a publisher with the `extra` settings, for the outbox of the benchmark scenario `part`.
pub(crate) fn start_publisher(
    env: &Environment,
    part: Part,
    extra: &[(&str, String)],
) -> anyhow::Result<ServiceProcess> {
    let url = ("BREW__SOURCES__BENCH__URL", env.url(part)?);
    let settings = [url, ("BREW__KAFKA__BROKERS", env.kafka()?.brokers)];
    ServiceProcess::start("outbox-publisher", &[&settings, extra].concat())
}

/// Runs a one-off command of the service `name`, such as its migrations.
pub(crate) async fn migrate(name: &str, arguments: &[&str], setting: (&str, String)) -> anyhow::Result<()> {
    let mut command = service_command(name)?;
    command.args(arguments).env(setting.0, setting.1).stdout(Stdio::null());
    let end = command.status().await.with_context(|| format!("failed to run {name}"))?;
    if !end.success() {
        bail!("{name} {} exited with {end}", arguments.join(" "));
    }
    Ok(())
}

/// Creates the database of the benchmark scenario `part`. Then installs an outbox in it the way a user would, by
/// running `outbox-publisher migrate`.
pub(crate) async fn create_outbox(env: &Environment, part: Part) -> anyhow::Result<tokio_postgres::Client> {
    let client = env.create_database(part).await?;
    let url = || anyhow::Ok(("BREW__SOURCES__BENCH__URL", env.url(part)?));
    migrate("outbox-publisher", &["migrate", "--name", &env.outbox(part)], url()?).await?;
    if part == Part::Cdc {
        migrate("outbox-publisher", &["setup-cdc"], url()?).await?;
    }
    Ok(client)
}
