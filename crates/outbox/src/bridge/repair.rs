//! Generates installed bridges again from their stored mappings, and finds source rows that stay pending.

use std::time::Duration;

use tokio_postgres::Client;

use super::{
    Bridge, Error, Installed, Mapping, Status,
    definition::{Definition, Payload},
    review::Review,
    script::Purpose,
    status::{self, CORRECT_PENDING, count_pending, repair_command},
};
use crate::drift::{Drift, Part};

/// Counting pending rows scans the source table, unless it has a matching index.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`repair_bridges`] for one bridge.
pub struct RepairedBridge {
    /// The source table's quoted name, with its schema.
    pub table: String,
    /// The problem that needed the repair.
    pub problem: String,
    /// The repair fails if, for example, the login is not a member of the table's owner.
    pub result: Result<Installed, Error>,
}

/// Repairs each bridge whose stored mapping still fits its table, and whose trigger is enabled.
pub async fn repair_bridges(client: &mut Client) -> Result<Vec<RepairedBridge>, crate::Error> {
    let all = status::list(client).await?;
    let mut repaired = Vec::new();
    for found in &all {
        if let (Some(definition), Some(problem)) = (&found.definition, found.problem_for_migrate()?)
            && found.problem_for_operator(client).await?.is_none()
        {
            let table = found.table();
            let result = regenerate(client, &table, definition).await;
            repaired.push(RepairedBridge { table, problem, result });
        }
    }
    Ok(repaired)
}

/// This does not let Postgres check the mapping, because the table's owner can have changed it. The mapping runs only
/// in functions of that owner.
async fn regenerate(client: &mut Client, table: &str, definition: &Definition) -> Result<Installed, Error> {
    let mut bridge = Bridge::find(client, table, &[], None).await?;
    bridge.alias.clone_from(&definition.alias);
    let mut payload = definition.payload;
    if payload == Payload::Unknown {
        let is_enabled =
            client.query_typed_one("select outbox_binary_enabled() is true", &[]).await?.try_get(0)?;
        payload = if is_enabled { Payload::Binary } else { Payload::Jsonb };
    }
    let define = bridge.define_sql(&definition.mapping, payload, Purpose::Install);
    bridge.define_and_activate(client, &definition.mapping, &define).await
}

/// The result of [`reinstall`].
pub struct Reinstalled {
    /// The stored mapping.
    pub mapping: Mapping,
    /// What the installation did.
    pub installed: Installed,
}

/// Installs `bridge` with the mapping that is stored for its table. Copies every pending row, even if the trigger is
/// enabled and may have appended it.
pub async fn reinstall(client: &mut Client, mut bridge: Bridge) -> Result<Reinstalled, Error> {
    let all = status::list(client).await?;
    let mut stored = all.iter().find(|found| found.attached_to.as_ref() == Some(&bridge.table));
    for found in all.iter().filter(|found| found.generated_for() == Some(&bridge.table)) {
        if stored.is_none() && found.owns_named_table(client).await? == Some(true) {
            stored = Some(found);
        }
    }
    let Some(Definition { alias, mapping, payload, .. }) = stored.and_then(|found| found.definition.clone())
    else {
        return Err(Error::Unsuitable(format!(
            "--repair: the owner of {} has no stored mapping for it; pass the mapping's flags instead",
            bridge.table
        )));
    };
    bridge.alias = alias;
    bridge.copies_all = true;
    bridge.run_trial(client, &mapping, &bridge.define_sql(&mapping, payload, Purpose::Trial)).await?;
    let define = bridge.define_sql(&mapping, payload, Purpose::Install);
    let installed = bridge.define_and_activate(client, &mapping, &define).await?;
    Ok(Reinstalled { mapping, installed })
}

/// Reports the rows that stay pending in the source table of a working bridge. The trigger applies `--done` before a
/// row is committed, so no other session should see a pending row. Also warns if a new row would not be pending.
///
/// # Errors
/// Returns an error if a query fails, or if counting takes more than five seconds.
pub async fn pending_source_rows(
    client: &mut Client,
    bridge: &Status,
) -> Result<Option<Drift>, crate::Error> {
    let rows = count_pending(client, &bridge.function, COUNT_TIMEOUT).await?;
    if let (0, Some(mapping)) = (rows, &bridge.mapping) {
        let review = Review::of(client, &bridge.table, &mapping.payload, mapping.pending()).await?;
        let warning = |found| Drift {
            is_harmless: true,
            ..Drift::new(Part::Bridge, &bridge.table, format!("may lose rows: {found}"), CORRECT_PENDING)
        };
        return Ok(review.unpublished_rows().map(warning));
    }
    Ok((rows > 0).then(|| {
        let fix = format!(
            "mark those that were already sent as done; to publish the others, after any newer events of their keys, \
             run: {}",
            repair_command(&bridge.table)
        );
        Drift::new(Part::Bridge, &bridge.table, format!("has at least {rows} row(s) that stay pending"), fix)
    }))
}
