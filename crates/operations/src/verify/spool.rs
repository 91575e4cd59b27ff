//! Divides the facts into buckets that each fit into memory, as a hash join does.
//!
//! Every invariant compares only facts about one event or one aggregate, so the buckets can be checked one at a time.
//! They share one temporary file. A small shop fits into the write buffers and needs no file.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    io::{Read, Seek, SeekFrom, Write},
    ops::Range,
};

use tempfile::SpooledTempFile;

use super::evidence::{Evidence, Fact, Grouping};
use crate::{Result, error::Context};

const FACTS_PER_BUCKET: u64 = 40_000;
/// The size of all write buffers together.
const BUFFER_BYTES: usize = 8 << 20;

pub(super) fn hash(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// A bucket is a chain of chunks. Each chunk begins with the file range of the one before it, which is empty for the
/// first. Only the newest chunk of each bucket is in memory.
pub(super) struct Spool {
    file: SpooledTempFile,
    by_event: Vec<Vec<u8>>,
    by_aggregate: Vec<Vec<u8>>,
    chunk_bytes: usize,
}

impl Spool {
    pub(super) fn new(expected_facts: u64) -> Result<Self> {
        let buckets = vec![
            postcard::to_stdvec(&Range::<u64>::default())?;
            (expected_facts / FACTS_PER_BUCKET + 1) as usize
        ];
        Ok(Self {
            file: SpooledTempFile::new(0),
            chunk_bytes: BUFFER_BYTES / (2 * buckets.len()),
            by_event: buckets.clone(),
            by_aggregate: buckets,
        })
    }

    pub(super) fn add(&mut self, fact: &Fact) -> Result<()> {
        let count = self.by_event.len() as u64;
        let by_event = fact.event_id().map(|id| &mut self.by_event[(hash(id) % count) as usize]);
        let by_aggregate = fact.aggregate().map(|id| &mut self.by_aggregate[(hash(id) % count) as usize]);
        for chunk in by_event.into_iter().chain(by_aggregate) {
            postcard::to_io(fact, &mut *chunk)?;
            if chunk.len() >= self.chunk_bytes {
                let start = self.file.stream_position()?;
                self.file
                    .write_all(chunk)
                    .context("cannot write a temporary file; set TMPDIR to a folder with room")?;
                let written = start..start + chunk.len() as u64;
                chunk.clear();
                postcard::to_io(&written, chunk)?;
            }
        }
        Ok(())
    }

    pub(super) fn bucket_count(&self) -> u64 {
        2 * self.by_event.len() as u64
    }

    /// Loads each bucket in turn. Its facts keep the order in which they were added.
    pub(super) fn for_each_bucket(mut self, mut visit: impl FnMut(Grouping, &Evidence)) -> Result<()> {
        for (grouping, buckets) in
            [(Grouping::ByEvent, self.by_event), (Grouping::ByAggregate, self.by_aggregate)]
        {
            for newest_chunk in buckets {
                visit(grouping, &load(&mut self.file, newest_chunk)?);
            }
        }
        Ok(())
    }
}

fn load(file: &mut SpooledTempFile, mut chunk: Vec<u8>) -> Result<Evidence> {
    let mut newest_first = Vec::new();
    while !chunk.is_empty() {
        let (previous, facts) = postcard::take_from_bytes::<Range<u64>>(&chunk)?;
        newest_first.push(facts.to_vec());
        chunk.resize((previous.end - previous.start) as usize, 0);
        file.seek(SeekFrom::Start(previous.start))?;
        file.read_exact(&mut chunk)?;
    }
    let mut evidence = Evidence::default();
    while let Some(facts) = newest_first.pop() {
        let mut unread = facts.as_slice();
        while !unread.is_empty() {
            let (fact, rest) = postcard::take_from_bytes(unread)?;
            evidence.add(fact);
            unread = rest;
        }
    }
    Ok(evidence)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;

    use super::{super::evidence::Row, *};

    #[test]
    fn related_facts_come_back_from_the_file_together_and_in_order() {
        let mut spool = Spool { chunk_bytes: 200, ..Spool::new(6 * FACTS_PER_BUCKET).unwrap() };
        for id in 0..1000 {
            let (aggregate, event_id) = (format!("order-{}", id % 100), Uuid::new_v4());
            let [source, topic, event_type] = Default::default();
            spool
                .add(&Fact::Row(Row { source, id, aggregate, topic, event_id, event_type, published: true }))
                .unwrap();
            spool.add(&Fact::DeadLetter(event_id)).unwrap();
        }
        assert!(spool.file.is_rolled());
        let (mut rows, mut aggregates) = (0, 0);
        let visit = |grouping, bucket: &Evidence| {
            assert!(bucket.rows.len() < 500 && bucket.rows.is_sorted_by_key(|row| row.id));
            rows += bucket.rows.len();
            match grouping {
                Grouping::ByEvent => {
                    assert_eq!(bucket.dead, bucket.rows.iter().map(|row| row.event_id).collect())
                }
                Grouping::ByAggregate => {
                    aggregates += bucket.rows.iter().map(|row| &row.aggregate).collect::<BTreeSet<_>>().len()
                }
            }
        };
        spool.for_each_bucket(visit).unwrap();
        assert_eq!((rows, aggregates), (2000, 100));
    }
}
