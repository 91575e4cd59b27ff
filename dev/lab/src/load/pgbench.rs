//! Runs pgbench as a reference, so that results from different machines can be compared.

use std::time::Duration;

use anyhow::{Context, ensure};
use local_dev::local::{State, runs};
use reqwest::Url;
use telemetry::output::note;
use tokio::process::Command;

const MAX_SECONDS: u64 = 20;

/// Runs `pgbench -c 8 -M prepared` at scale 10 in a temporary database. Returns its transactions per second, or `None`
/// if pgbench is not installed.
pub(crate) async fn pgbench(state: &State, duration: Duration) -> anyhow::Result<Option<f64>> {
    if !runs("pgbench", &["--version"]).await {
        note("pgbench is not installed, so its figure is left out");
        return Ok(None);
    }
    note("pgbench ...");
    let (admin, name) =
        (operations::connect(state.postgres_url()?).await?, format!("bench_{:08x}", fastrand::u32(..)));
    let url = state.database_url(&name)?;
    admin.batch_execute(&format!("create database {name}")).await?;
    let output = async {
        run(&url, "-i -q -s 10").await?;
        rate(&url, &format!("-c 8 -M prepared -T {}", duration.as_secs().clamp(1, MAX_SECONDS))).await
    }
    .await;
    admin.batch_execute(&format!("drop database {name} with (force)")).await?;
    output.map(Some)
}

/// Runs pgbench with `arguments`, and returns its transactions per second.
pub(crate) async fn rate(url: &str, arguments: &str) -> anyhow::Result<f64> {
    let output = run(url, arguments).await?;
    let tps = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    tps.context("pgbench printed no rate")
}

async fn run(url: &str, arguments: &str) -> anyhow::Result<String> {
    let (mut url, mut command) = (Url::parse(url).context("the database URL")?, Command::new("pgbench"));
    // The password goes into the environment, because other users can read a command line.
    if let Some(password) = url.password() {
        command.env("PGPASSWORD", &*percent_encoding::percent_decode_str(password).decode_utf8_lossy());
        url.set_password(None).ok().context("the database URL has no host")?;
    }
    let output = command.args(arguments.split(' ')).arg(url.as_str()).kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "pgbench failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
