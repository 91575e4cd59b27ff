//! Remembers how long records have waited for a consumer in each partition.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use messaging::{Error, KafkaOptions, Offsets, reader::first_record};

/// A partition that did not answer is not read again for this long, so that the others are read too.
const PEEK_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// What one sample of all consumers may spend on reading records.
pub(super) struct Budget {
    /// A lag that consists only of transaction markers is then recognised in the second sample.
    pub(super) is_hurried: bool,
    /// A read without an answer takes seconds. After a second one, the whole sample would time out.
    pub(super) is_spent: bool,
}

/// The key is a topic and a partition's number.
#[derive(Default)]
pub(super) struct Partitions(BTreeMap<(String, i32), Waiting>);

pub(super) struct Waiting {
    pub(super) committed: i64,
    /// When a sample first saw an offset beyond `empty_until`.
    pub(super) since: Option<Instant>,
    /// The offsets up to here are only transaction markers and aborted records.
    pub(super) empty_until: i64,
    pub(super) has_record: bool,
    /// Where the predecessors of that record end in other partitions.
    predecessors: Vec<(i32, i64)>,
    unanswered_at: Option<Instant>,
    /// Whether the wait has been reported.
    pub(super) is_overdue: bool,
}

impl Partitions {
    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        self.0.values().any(|waiting| !waiting.is_overdue && waiting.since.is_some_and(|since| since <= time))
    }

    /// Whether the partition's next record waits at a cut for records of another partition. That partition is then the
    /// one to judge. `next` has the group's positions.
    pub(super) fn awaits_predecessor(
        &self,
        topic: &str,
        partition: i32,
        next: &Offsets,
        ends: &Offsets,
    ) -> bool {
        let known = |partition| {
            self.0
                .get(&(topic.to_owned(), partition))
                .filter(|one| one.committed == next.get(topic, partition))
        };
        let is_unread = |&(other, end): &(i32, i64)| {
            let position = known(other).map_or(next.get(topic, other), |waiting| waiting.empty_until);
            other != partition && position < end && end <= ends.get(topic, other)
        };
        known(partition).is_some_and(|waiting| waiting.predecessors.iter().any(is_unread))
    }

    /// Starts a new wait if the offset has changed.
    pub(super) fn at(&mut self, topic: &str, partition: i32, committed: i64) -> &mut Waiting {
        let known = self.0.entry((topic.to_owned(), partition)).or_insert_with(|| Waiting::new(committed));
        if known.committed != committed {
            *known = Waiting::new(committed);
        }
        known
    }
}

impl Waiting {
    fn new(committed: i64) -> Self {
        Self {
            committed,
            since: None,
            empty_until: committed,
            has_record: false,
            predecessors: Vec::new(),
            unanswered_at: None,
            is_overdue: false,
        }
    }

    /// Finds out whether a real record lies before `end`.
    pub(super) async fn peek(
        &mut self,
        kafka: &KafkaOptions,
        topic: &str,
        partition: i32,
        end: i64,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let was_just_tried = self.unanswered_at.is_some_and(|at| at.elapsed() < PEEK_AGAIN_AFTER);
        if self.has_record || was_just_tried || budget.is_spent {
            return Ok(());
        }

        let from = Offsets::from_iter([(topic, partition, self.committed)]);
        let to = Offsets::from_iter([(topic, partition, end)]);
        match first_record(kafka, topic, &from, &to).await {
            Ok(Some(record)) => {
                self.has_record = true;
                self.predecessors = record.predecessors().map(|found| found.ends).unwrap_or_default();
            }
            Ok(None) => self.empty_until = end,
            Err(Error::EndNotReached { .. }) => {
                budget.is_spent = true;
                self.unanswered_at = Some(Instant::now());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_waits_at_a_cut_only_while_its_predecessors_have_unread_records() {
        let at = |old| Offsets::from_iter([("orders", 0, old), ("orders", 7, 0)]);
        let ends = Offsets::from_iter([("orders", 0, 120), ("orders", 7, 5)]);
        let mut partitions = Partitions::default();
        partitions.at("orders", 7, 0).predecessors = vec![(0, 100)];

        assert!(partitions.awaits_predecessor("orders", 7, &at(99), &ends));
        assert!(!partitions.awaits_predecessor("orders", 7, &at(100), &ends));
        assert!(
            !partitions.awaits_predecessor("orders", 7, &at(10), &at(50)),
            "the end is not of this topic"
        );
        partitions.at("orders", 0, 99).empty_until = 120;
        assert!(!partitions.awaits_predecessor("orders", 7, &at(99), &ends), "only markers remain");
    }
}
