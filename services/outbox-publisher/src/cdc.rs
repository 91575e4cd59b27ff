//! Makes, checks and removes what the CDC mode needs in the sources' databases.

use outbox::{Found, PUBLICATION, SessionOptions, SlotState};

use crate::{Error, output::say, publish::check as check_settings, settings::Settings};

/// Makes publication and slot in every source's database, and says what there is; with `check` it makes nothing, with
/// `remove` it drops them.
///
/// # Errors
/// Sources without a URL; what is missing, with what to do; the database's.
pub async fn setup_cdc(settings: Settings, check: bool, remove: bool) -> Result<(), Error> {
    check_settings(&settings)?;
    for (name, source) in &settings.sources {
        let options = settings.direct_session(source);
        one(name, &options, check, remove).await.map_err(|error| Error::Cdc(name.clone(), error))?;
    }
    Ok(())
}

async fn one(name: &str, options: &SessionOptions, check: bool, remove: bool) -> Result<(), outbox::Error> {
    let client = outbox::connect(options).await?;
    if remove {
        let there = outbox::remove_stream(&client).await?;
        say(format_args!("{name}: {}", if there { "removed" } else { "there was nothing to remove" }));
        return Ok(());
    }
    let found =
        if check { outbox::check_stream(&client).await? } else { outbox::setup_stream(&client).await? };
    say(format_args!("{name}: {}", described(&found)));
    found.usable()?;
    outbox::Changes::check_connection(options).await
}

fn described(found: &Found) -> String {
    let publication = match found.publication_lacks {
        None => "is configured correctly".to_owned(),
        Some(lacks) => lacks.to_owned(),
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
        SlotState::Foreign(whose) => whose.clone(),
    };
    format!(
        "wal_level {}, publication {PUBLICATION} {publication}, replication slot {} {slot}",
        found.wal_level, found.slot_name
    )
}
