//! The entry point of outbox-publisher: loads the settings, starts telemetry and runs one command.

mod args;

use anyhow::{Context, bail, ensure};
use args::{Args, Command};
use clap::Parser;
use outbox::{admin::finding::Selection, shell_word};
use outbox_publisher::{
    await_schema, bridge, doctor, dry_run, migrate,
    output::{print_line, print_progress},
    publish,
    settings::{Inputs, Settings},
    setup_cdc,
};

// Use a single thread. The relay's workers mostly wait for I/O, so moving tasks between threads would cost more than a
// second thread gains.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    ensure!(!args.dry_run || args.command.is_none(), "--dry-run must follow the command's name");

    // `bridge` has its own --debezium.
    let debezium = args.connector.debezium.filter(|_| !matches!(args.command, Some(Command::Bridge(_))));
    let connector =
        debezium.as_ref().map(|file| format!("--debezium {}", shell_word(&file.to_string_lossy())));
    let selection = Selection { connector, ..Selection::default() };
    let loaded = Settings::load(&Inputs { file: args.config, debezium, ..Inputs::default() });
    // `doctor` lists invalid settings in its report.
    if let Some(Command::Doctor(doctor::Args { topic, json })) = &args.command {
        runtime::fault::arm_from_env()?;
        let report = doctor::check(loaded, topic, print_progress).await;
        print_line(if *json { report.to_json() } else { report.display(&selection) });
        ensure!(report.problem_count() == 0, "{} problem(s) found", report.problem_count());
        return Ok(());
    }
    let mut settings = loaded?;
    settings.relay.batch_size = args.batch_size.unwrap_or(settings.relay.batch_size);

    let telemetry = telemetry::init("outbox-publisher")?;
    runtime::fault::arm_from_env()?;
    let grace = std::time::Duration::from_millis(settings.drain_grace_ms);
    let shutdown = runtime::shutdown_within(args.command.is_none() && !args.dry_run, grace)
        .context("failed to install signal handlers")?;

    let options =
        publish::Options { exit_when_drained: args.exit_when_drained, print_records: args.print_records };
    let run = async {
        match args.command {
            Some(Command::Migrate(args)) => {
                print_migration(migrate::run(settings, &args, print_progress).await, &selection)?
            }
            Some(Command::Bridge(args)) => bridge::run(settings, &args).await?,
            Some(Command::SetupCdc { check, remove }) => setup_cdc(settings, check, remove).await?,
            Some(Command::AwaitSchema) => await_schema(settings).await?,
            Some(Command::Healthcheck) => runtime::healthcheck(settings.admin.address).await?,
            Some(Command::Doctor(_)) => {}
            None if args.dry_run => dry_run(&settings).await?,
            None => publish::run(settings, options, shutdown).await?,
        }
        anyhow::Ok(())
    };
    let result = run.await;

    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    result
}

fn print_migration(report: migrate::Report, selection: &Selection) -> anyhow::Result<()> {
    report.warnings.iter().for_each(print_progress);
    report.script.iter().for_each(print_line);
    report.results.iter().for_each(|result| print_line(result.display(selection)));
    match report.failure {
        Some(failure) => bail!("{}", failure.display(selection)),
        None => Ok(()),
    }
}
