//! Starts the servers of `brewctl dev`.
//!
//! These servers hold the user's data, so a profile keeps the way in which it first started each. It never falls back
//! to another way or to the embedded broker. Its state file never names an external server.

use std::path::Path;

use anyhow::{Context, bail};

use super::{
    Process, State, compose, kafka, postgres,
    state::{Kafka, KafkaKind, Postgres, PostgresKind},
};
use crate::profile::Profile;

pub(crate) async fn start_postgres(
    profile: &Profile,
    has_docker: bool,
    port: Option<u16>,
) -> anyhow::Result<Postgres> {
    let mut state = State::load(profile)?.unwrap_or_default();
    if let Some(Postgres { how: PostgresKind::System { data, .. }, .. }) = &state.postgres
        && !data.exists()
    {
        bail!("the data of Postgres is gone from {}; start again with --reset", data.display());
    }

    if !state.postgres_process().is_some_and(Process::alive) {
        let was_in_docker = state.postgres.as_ref().map(|last| matches!(last.how, PostgresKind::Compose));
        state.postgres = Some(match uses_docker(was_in_docker, has_docker, "BREW_POSTGRES", "system")? {
            true => {
                compose::use_bundled_file(profile)?;
                let started = postgres::in_docker(profile, port).await;
                started.context("set BREW_POSTGRES=system to start Postgres without Docker")?
            }
            false => postgres::from_system(profile, "without Docker", port).await?,
        });
        state.save(profile)?;
    }

    state.postgres.context("Postgres is not running")
}

pub(crate) async fn start_kafka(
    profile: &Profile,
    has_docker: bool,
    port: Option<u16>,
    cluster_id: &str,
) -> anyhow::Result<Kafka> {
    let mut state = State::load(profile)?.unwrap_or_default();
    let was_in_docker = state.kafka.as_ref().map(|last| matches!(last.how, KafkaKind::Compose));
    let in_docker = uses_docker(was_in_docker, has_docker, "BREW_KAFKA", "jars")?;
    if let Some(last) = state.kafka.as_ref().filter(|_| state.cluster_id.as_deref() != Some(cluster_id)) {
        kafka::change_cluster_id(profile, last, cluster_id).await?;
    }

    if !state.kafka_process().is_some_and(Process::alive) {
        state.kafka = Some(match in_docker {
            true => {
                compose::use_bundled_file(profile)?;
                kafka::in_docker(profile, port, Some(cluster_id))
                    .await
                    .context("set BREW_KAFKA=jars to start Kafka without Docker")?
            }
            false => kafka::from_jars(profile, port, cluster_id).await?,
        });
        state.cluster_id = Some(cluster_id.to_owned());
        state.save(profile)?;
    }

    state.kafka.context("Kafka is not running")
}

/// `variable` can select `compose` or `other_way` for a server's first start.
fn uses_docker(
    was_in_docker: Option<bool>,
    has_docker: bool,
    variable: &str,
    other_way: &str,
) -> anyhow::Result<bool> {
    match (was_in_docker, std::env::var(variable).ok().as_deref()) {
        (Some(true), _) if !has_docker => bail!("this folder's data is in Docker, which is not available"),
        (Some(last), _) => Ok(last),
        (None, None) => Ok(has_docker),
        (None, Some("compose")) if has_docker => Ok(true),
        (None, Some("compose")) => bail!("{variable}=compose, but Docker is not available"),
        (None, Some(way)) if way == other_way => Ok(false),
        (None, Some(way)) => bail!("{variable} must be `compose` or `{other_way}`, not `{way}`"),
    }
}

/// Updates the path of Postgres's data after the folder `old` was renamed to `new`.
pub(crate) fn follow_move(profile: &Profile, old: &Path, new: &Path) -> anyhow::Result<()> {
    let mut state = State::load(profile)?.unwrap_or_default();
    if let Some(Postgres { how: PostgresKind::System { data, .. }, .. }) = &mut state.postgres
        && let Ok(inside) = data.strip_prefix(old)
    {
        *data = new.join(inside);
    }
    state.save(profile)
}

/// Keeps the data.
pub(crate) async fn stop(profile: &Profile) -> anyhow::Result<()> {
    super::stop(profile, &State::load(profile)?.unwrap_or_default()).await
}
