//! Detects new rows in many outboxes at once, by reading their id sequences.

use futures::future::try_join_all;
use tokio_postgres::{Client, Error as DbError, types::Type};

use crate::Error;

/// The number of sequences that one statement reads. The statement locks each sequence, and the server's lock table has
/// a limited size.
const PER_STATEMENT: usize = 100;

/// The state of an outbox's id sequence at the time it was read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Sequence {
    pub(crate) oid: u32,
    /// The last id that a writer has taken from the sequence, or `None` if the sequence is unused.
    pub(crate) last_value: Option<i64>,
}

/// Returns, for each of `sequences`, whether its last value in the database now differs from the given one. An
/// unreadable sequence, such as a dropped or locked one, counts as changed.
pub async fn moved_sequences(client: &Client, sequences: &[Sequence]) -> Result<Vec<bool>, Error> {
    let read_group = async |group: &[Sequence]| match read(client, group).await {
        // One unreadable sequence fails the statement. Read the sequences one at a time, so that the readable ones do
        // not count as changed.
        Err(error) if error.code().is_some() => {
            let singly = group.iter().map(|sequence| has_moved(client, *sequence));
            try_join_all(singly).await
        }
        moved => moved,
    };
    let mut moved = Vec::with_capacity(sequences.len());
    for group in sequences.chunks(PER_STATEMENT) {
        moved.extend(read_group(group).await?);
    }
    Ok(moved)
}

async fn has_moved(client: &Client, sequence: Sequence) -> Result<bool, DbError> {
    match read(client, &[sequence]).await {
        Err(error) if error.code().is_some() => Ok(true),
        moved => Ok(moved? == [true]),
    }
}

async fn read(client: &Client, sequences: &[Sequence]) -> Result<Vec<bool>, DbError> {
    let (oids, values): (Vec<u32>, Vec<Option<i64>>) =
        sequences.iter().map(|sequence| (sequence.oid, sequence.last_value)).unzip();
    let sql = include_str!("../../sql/moved_sequences.sql");
    let rows = client.query_typed(sql, &[(&oids, Type::OID_ARRAY), (&values, Type::INT8_ARRAY)]).await?;
    let positions: Vec<i64> = rows.iter().map(|row| row.try_get("position")).collect::<Result<_, _>>()?;
    Ok((1..).take(sequences.len()).map(|position| positions.contains(&position)).collect())
}
