//! `outbox-publisher setup-cdc`: creates, checks or removes the database objects that CDC mode needs.

use outbox::{
    SessionOptions,
    cdc::{CdcSetup, PUBLICATION, SlotState},
};

use crate::{error::Error, output::print_line, settings::Settings};

/// Creates the publication in every source's database, and prints the state of the CDC setup.
///
/// If `check` is true, it only prints the state and changes nothing. If `remove` is true, it drops the publication and
/// the replication slot instead.
pub async fn setup_cdc(settings: Settings, check: bool, remove: bool) -> Result<(), Error> {
    settings.validate()?;
    for (name, source) in &settings.sources {
        if source.is_pattern() {
            print_line(format_args!("{name}: skipped, because a pattern of schemas is always polled"));
            continue;
        }
        let options = settings.direct_session(source);
        setup(name, &options, check, remove).await.map_err(|error| Error::Source(name.clone(), error))?;
    }
    Ok(())
}

async fn setup(name: &str, options: &SessionOptions, check: bool, remove: bool) -> Result<(), outbox::Error> {
    let client = outbox::connection::connect_for_relay(options).await?;
    if remove {
        let existed = outbox::cdc::remove_stream(&client).await?;
        let outcome = if existed { "removed" } else { "there was nothing to remove" };
        print_line(format_args!("{name}: {outcome}"));
        return Ok(());
    }
    let found = if check {
        outbox::cdc::check_stream(&client).await?
    } else {
        outbox::cdc::setup_stream(&client).await?
    };
    print_line(format_args!("{name}: {}", describe(&found)));
    found.usable()?;
    outbox::cdc::Changes::check_connection(options).await
}

fn describe(found: &CdcSetup) -> String {
    let publication = match found.publication_lacks {
        None => "is configured correctly".to_owned(),
        Some(problem) => problem.to_owned(),
    };
    let slot = match &found.slot {
        SlotState::Making { pid } => format!("being created by Postgres process {pid}"),
        SlotState::Missing => "missing (a publisher creates it when it starts streaming)".to_owned(),
        SlotState::Usable { active_pid: Some(pid), .. } => {
            format!("usable, in use by Postgres process {pid}")
        }
        SlotState::Usable { active_pid: None, .. } => "usable, not in use".to_owned(),
        SlotState::Lost(why) => {
            format!("lost because {why} (a publisher recreates it when it starts streaming)")
        }
        SlotState::Foreign(description) => description.clone(),
    };
    format!(
        "wal_level {}, publication {PUBLICATION} {publication}, replication slot {} {slot}",
        found.wal_level, found.slot_name
    )
}
