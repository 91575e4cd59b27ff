//! Finds the offset after a partition's last committed record.

use std::{
    ops::{ControlFlow, Range},
    time::Duration,
};

use crate::{Error, KafkaOptions, Received, reader::fold_ranges};

/// The number of offsets that the first read covers in each partition. Each further read covers this many times more.
const STEP: i64 = 32;

/// Returns the offset after the last committed record in each of `ranges`, or the range's start if it has none.
///
/// A consumer need not commit an offset beyond that one, because transaction markers and aborted records never reach
/// it. `ranges` has one range for each partition.
///
/// # Errors
/// Returns [`Error::EndNotReached`] if a transaction in the ranges stays open for `timeout`.
pub async fn record_ends(
    options: &KafkaOptions,
    topic: &str,
    ranges: &[Range<i64>],
    timeout: Duration,
) -> Result<Vec<i64>, Error> {
    let mut ends = Vec::from_iter(ranges.iter().map(|range| range.start));
    let mut unread = ranges.to_vec();
    let mut length = STEP;

    while !unread.iter().all(Range::is_empty) {
        let tails = Vec::from_iter(unread.iter().map(|range| range.start.max(range.end - length)..range.end));
        let visit = |ends: &mut Vec<i64>, record: Received| {
            ends[record.partition as usize] = record.offset + 1;
            ControlFlow::Continue(())
        };
        ends = fold_ranges(options, topic, tails.clone(), timeout, ends, visit).await?;

        for ((range, tail), end) in unread.iter_mut().zip(tails).zip(&ends) {
            range.end = if *end > range.start { range.start } else { tail.start };
        }
        length = length.saturating_mul(STEP);
    }
    Ok(ends)
}
