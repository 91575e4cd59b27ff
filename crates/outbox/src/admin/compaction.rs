//! The queries that keep each key of a compacted topic on its newest event. Compaction keeps a key's last record, even
//! if that record is a late copy of an old event.

use tokio_postgres::{Client, types::Type};

use super::Selection;
use crate::{Error, connector::is_spill};

/// The newest row of one topic and aggregate.
pub struct Newest {
    /// The lowest of the given ids that has this topic and aggregate.
    pub first_id: i64,
    /// The newest row's id.
    pub id: i64,
    /// Whether the newest row is marked.
    pub is_published: bool,
}

/// Some rows' topics, and the state of their outbox.
pub struct RowTopics {
    /// The distinct topics.
    pub topics: Vec<String>,
    /// The highest id in the outbox.
    pub highest_id: i64,
}

/// Returns the topics of the rows `ids`.
pub async fn topics_of(client: &Client, ids: &[i64]) -> Result<RowTopics, Error> {
    let sql = "select array(select distinct topic from outbox where id = any ($1)) as topics,
                      (select coalesce(max(id), 0) from outbox) as highest_id";
    let row = client.query_typed_one(sql, &[(&ids, Type::INT8_ARRAY)]).await?;
    Ok(RowTopics { topics: row.try_get("topics")?, highest_id: row.try_get("highest_id")? })
}

/// Finds the newest row for each key that one of the rows `ids` has in one of `topics`.
pub async fn newest_of_keys(client: &Client, ids: &[i64], topics: &[String]) -> Result<Vec<Newest>, Error> {
    let sql = include_str!("../../sql/newest_of_keys.sql");
    let mut found = Vec::new();
    for row in client.query_typed(sql, &[(&ids, Type::INT8_ARRAY), (&topics, Type::TEXT_ARRAY)]).await? {
        found.push(Newest {
            first_id: row.try_get("first_id")?,
            id: row.try_get("id")?,
            is_published: row.try_get("is_published")?,
        });
    }
    Ok(found)
}

/// Lists the topics in which a selected row has a newer published event that is not selected.
pub async fn superseded_topics(client: &Client, selection: &Selection) -> Result<Vec<String>, Error> {
    let is_spill = is_spill(client).await?;
    let sql = include_str!("../../sql/superseded.sql");
    Ok(client.query_one(sql, &selection.parameters(&[&is_spill])).await?.try_get(0)?)
}
