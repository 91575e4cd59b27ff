//! The checks that no two outboxes have the same name. Consumers could not tell their events apart.

use outbox::Error;
use relay::Delivery;

use super::{connections::Connections, outboxes::Outbox, report::Report};
use crate::{names, settings::Settings};

/// A checked outbox.
pub(super) struct Identity {
    source: String,
    name: String,
    /// The same text for the outboxes of one database.
    database: String,
}

/// Reports an outbox that has the name of an older one in its database, as a copy from a dump does.
pub(super) async fn check(
    connections: &Connections,
    outbox: &Outbox,
    report: &mut Report,
) -> Result<Option<Identity>, Error> {
    let sql =
        "select 'outbox'::regclass::oid, concat(pg_postmaster_start_time(), current_database()) as database";
    let row = connections.direct.query_typed_one(sql, &[]).await?;
    let oid: u32 = row.try_get("oid")?;
    let all = &connections.outboxes;
    let Some(own) = all.iter().find(|named| named.oid == oid) else { return Ok(None) };
    if let Some(older) = all.iter().find(|other| other.name == own.name && other.oid < oid) {
        let name = names::unused(&names::derive(&outbox.name), all);
        let fix = match outbox.source.delivery {
            Delivery::AtLeastOnce => format!("select {}.outbox_set_source('{name}');", own.schema),
            Delivery::ExactlyOnce => rename_fix(&name),
        };
        report.problem(
            format_args!("the outbox in the schema {} is also named {}", older.schema, own.name),
            fix,
        );
    }
    Ok(Some(Identity {
        source: outbox.name.clone(),
        name: own.name.clone(),
        database: row.try_get("database")?,
    }))
}

pub(super) fn rename_fix(name: &str) -> String {
    format!("stop this outbox's publishers, and run: brewctl outbox rename {name}")
}

/// This is only a warning, because two databases that were migrated without `--name` have always shared a name.
pub(super) fn check_across_databases(settings: &Settings, identities: &[Identity], report: &mut Report) {
    for (position, own) in identities.iter().enumerate() {
        let mut earlier = identities.iter().take(position);
        if let Some(other) = earlier.find(|other| other.name == own.name && other.database != own.database) {
            report.subject = settings.subject(&own.source);
            let found =
                format!("the outbox of {} is also named {}", settings.subject(&other.source), own.name);
            report.warning(found, "give one of them another name with `brewctl outbox rename`");
        }
    }
}
