//! Finds an outbox by the name that the publisher's log or a record's `outbox-source` header gives it.

use futures::{StreamExt, TryStreamExt, stream};
use operations::Database;

const CONCURRENT_CONNECTIONS: usize = 8;

/// Returns `None` unless exactly one outbox has the name. An outbox that cannot be read might have it too.
pub(super) async fn find<'a>(
    all: &'a [Database],
    name: &str,
    is_default_source: bool,
) -> Option<&'a Database> {
    if is_default_source && let Some(found) = all.iter().find(|outbox| logged_name(outbox) == name) {
        return Some(found);
    }
    let names: Vec<String> =
        stream::iter(all).map(header_name).buffered(CONCURRENT_CONNECTIONS).try_collect().await.ok()?;
    let mut matches = all.iter().zip(names).filter_map(|(outbox, stored)| (stored == name).then_some(outbox));
    matches.next().filter(|_| matches.next().is_none())
}

fn logged_name(outbox: &Database) -> String {
    outbox.name.split_once('/').map_or("default".to_owned(), |(_, schema)| format!("default/{schema}"))
}

async fn header_name(outbox: &Database) -> anyhow::Result<String> {
    Ok(outbox.open().await?.query_typed_one("select outbox_source_name()", &[]).await?.try_get(0)?)
}
