//! Divides database rows and Kafka records into buckets that each fit into memory, as a hash join does.
//!
//! A **fact** is one database row or Kafka record that a `verify` command has read. Every check compares only facts
//! about one event or one aggregate, so the buckets can be checked one at a time. A **spool** stores all of its buckets
//! in one temporary file. A small input fits into the write buffers and needs no file.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    io::{Read, Seek, SeekFrom, Write},
    marker::PhantomData,
    ops::Range,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::{Serialize, de::DeserializeOwned};
use tempfile::SpooledTempFile;
use tokio::{sync::mpsc, task::spawn_blocking};

use crate::{Error, Result, error::Context};

const FACTS_PER_BUCKET: u64 = 40_000;
/// The total size of the in-memory write buffers of one [`Spool`], which has one buffer per bucket.
const BUFFER_BYTES: usize = 4 << 20;
const QUEUED_FACTS: usize = 4096;

pub(crate) fn hash(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// Stores database rows and Kafka records in hash buckets, in a temporary file. Each bucket is a linked list of chunks,
/// and only its newest chunk is in memory. Each chunk begins with a byte range, which locates the bucket's previous
/// chunk in the file. That range is empty in a bucket's first chunk.
pub(crate) struct Spool<F> {
    file: SpooledTempFile,
    buckets: Vec<Vec<u8>>,
    chunk_bytes: usize,
    facts: PhantomData<F>,
}

impl<F: Serialize + DeserializeOwned> Spool<F> {
    pub(crate) fn new(expected_facts: u64) -> Result<Self> {
        let buckets = vec![
            postcard::to_stdvec(&Range::<u64>::default())?;
            (expected_facts / FACTS_PER_BUCKET + 1) as usize
        ];
        let chunk_bytes = BUFFER_BYTES / buckets.len();
        Ok(Self { file: SpooledTempFile::new(0), buckets, chunk_bytes, facts: PhantomData })
    }

    /// Appends a row or record to the bucket that the hash of `key` selects, so items with equal keys share a bucket.
    pub(crate) fn add(&mut self, key: impl Hash, fact: &F) -> Result<()> {
        let bucket = hash(key) % self.buckets.len() as u64;
        let chunk = &mut self.buckets[bucket as usize];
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
        Ok(())
    }

    /// Loads one hash bucket at a time into memory.
    pub(crate) fn into_buckets(self) -> impl Iterator<Item = Result<Vec<F>>> {
        let Self { mut file, buckets, .. } = self;
        buckets.into_iter().map(move |newest_chunk| load::<F, _>(&mut file, newest_chunk))
    }

    /// Loads one hash bucket at a time into memory and passes it to `visit`, while showing a progress bar. Within a
    /// bucket, the rows and records keep the order in which they were added.
    pub(crate) fn for_each_bucket<B: Default + Extend<F>>(
        mut self,
        mut visit: impl FnMut(B) -> Result<()>,
    ) -> Result<()> {
        let bar = progress("checking", self.buckets.len() as u64);
        for newest_chunk in self.buckets {
            visit(load(&mut self.file, newest_chunk)?)?;
            bar.inc(1);
        }
        Ok(())
    }
}

/// Runs `read`, which sends rows and records to a channel. On a blocking thread, `add` stores each of those items in
/// `spools`, which holds one or more [`Spool`]s. Returns the filled `spools` and the result of `read`.
pub(crate) async fn fill<F: Send + 'static, S: Send + 'static, T>(
    mut spools: S,
    add: fn(&mut S, &F) -> Result<()>,
    expected_facts: u64,
    read: impl AsyncFnOnce(mpsc::Sender<F>) -> Result<T>,
) -> Result<(S, T)> {
    let (sender, mut facts) = mpsc::channel(QUEUED_FACTS);
    let spooling = spawn_blocking(move || {
        let (bar, mut batch) = (progress("reading", expected_facts), Vec::new());
        while facts.blocking_recv_many(&mut batch, QUEUED_FACTS) > 0 {
            bar.inc(batch.len() as u64);
            batch.drain(..).try_for_each(|fact| add(&mut spools, &fact))?;
        }
        Result::<_>::Ok(spools)
    });
    let read = read(sender).await;
    // If `add` fails, the channel closes and `read` fails too. Return the error from `add`, because it is the cause.
    Ok((spooling.await??, read?))
}

/// Sends a database row or Kafka record to the thread on which [`fill`] stores them.
pub(crate) async fn send<F>(facts: &mpsc::Sender<F>, fact: F) -> Result<()> {
    facts.send(fact).await.map_err(|_| Error::Unfinished("the temporary file was closed".to_owned()))
}

/// Creates a progress bar, which is shown only if standard error is a terminal.
fn progress(step: &'static str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:9}{bar:40} {percent}%, {eta} left")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style).with_message(step).with_finish(ProgressFinish::AndClear)
}

fn load<F: DeserializeOwned, B: Default + Extend<F>>(
    file: &mut SpooledTempFile,
    mut chunk: Vec<u8>,
) -> Result<B> {
    let mut newest_first = Vec::new();
    while !chunk.is_empty() {
        let (previous, facts) = postcard::take_from_bytes::<Range<u64>>(&chunk)?;
        newest_first.push(facts.to_vec());
        chunk.resize((previous.end - previous.start) as usize, 0);
        file.seek(SeekFrom::Start(previous.start))?;
        file.read_exact(&mut chunk)?;
    }
    let mut bucket = B::default();
    while let Some(facts) = newest_first.pop() {
        let mut unread = facts.as_slice();
        while !unread.is_empty() {
            let (fact, rest) = postcard::take_from_bytes(unread)?;
            bucket.extend([fact]);
            unread = rest;
        }
    }
    Ok(bucket)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Also checks that each bucket returns its items in insertion order.
    #[test]
    fn spool_puts_items_with_equal_keys_in_the_same_bucket() {
        let mut spool = Spool { chunk_bytes: 200, ..Spool::new(6 * FACTS_PER_BUCKET).unwrap() };
        for id in 0..1000 {
            let aggregate = format!("order-{}", id % 100);
            spool.add(aggregate.clone(), &(id, aggregate)).unwrap();
        }
        assert!(spool.file.is_rolled());
        let (mut facts, mut aggregates) = (0, 0);
        let visit = |bucket: Vec<(i32, String)>| {
            assert!(bucket.len() < 500 && bucket.is_sorted());
            facts += bucket.len();
            aggregates += bucket.iter().map(|(_, aggregate)| aggregate).collect::<BTreeSet<_>>().len();
            Ok(())
        };
        spool.for_each_bucket(visit).unwrap();
        assert_eq!((facts, aggregates), (1000, 100));
    }
}
