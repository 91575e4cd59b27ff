//! Finds the records that Kafka deleted before a consumer read them.

use std::collections::BTreeSet;

use inbox::{Session, gaps::describe_gap};
use messaging::{Offsets, group::Group};
use tokio_postgres::{Client, Row, types::Type};

use crate::{
    Result,
    consumers::access::{can_read, has_inbox},
};

const STORED: &str = "
    select topic, partition, gap, greatest(next_offset, gap_end) as accounted_until
      from inbox_offsets where (consumer, consumer_group) = ($1, $2) order by topic, partition";

/// Describes each gap that no operator has accepted, in `topics` and in the topics with stored offsets.
pub async fn find_gaps(
    client: &Client,
    consumer: &str,
    group: &Group,
    group_name: &str,
    topics: &[String],
) -> Result<Vec<String>> {
    let session = Session::new(client, consumer);
    let mut topics: BTreeSet<String> = topics.iter().cloned().collect();
    for row in stored_offsets(session, group_name).await? {
        topics.insert(row.try_get("topic")?);
    }
    let topics = Vec::from_iter(topics);

    // The offsets are read after the starts, so that a running consumer does not seem to be behind them.
    let starts = group.starts(&topics).await?;
    let committed = group.committed(&topics).await?.offsets;
    let stored = stored_offsets(session, group_name).await?;

    // `committed` returns 0 for a partition without an offset.
    // A stored offset replaces the committed one, which can be late.
    let mut offsets: Vec<_> = committed.iter().filter(|(_, _, offset)| *offset > 0).collect();
    let mut gaps = Vec::new();
    for row in &stored {
        let topic: &str = row.try_get("topic")?;
        let partition: i32 = row.try_get("partition")?;
        let gap: Option<&str> = row.try_get("gap")?;
        gaps.extend(gap.map(|gap| format!("{topic}/{partition}: {gap}")));
        offsets.push((topic, partition, row.try_get("accounted_until")?));
    }

    for (topic, partition, offset) in Offsets::from_iter(offsets).iter() {
        let deleted = offset..starts.get(topic, partition);
        if !deleted.is_empty() {
            gaps.push(format!("{topic}/{partition}: {}", describe_gap(deleted)));
        }
    }
    Ok(gaps)
}

async fn stored_offsets(session: Session<'_>, group: &str) -> Result<Vec<Row>> {
    if !has_inbox(session.client).await? || !can_read(session.client, "inbox_offsets").await? {
        return Ok(Vec::new());
    }
    Ok(session.query(STORED, &[(&group, Type::TEXT)]).await?)
}
