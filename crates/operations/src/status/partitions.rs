//! Remembers how long records have waited for a consumer in each partition.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use messaging::{Error, KafkaOptions, Offsets, reader::peek};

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
    unanswered_at: Option<Instant>,
    /// Whether the wait has been reported.
    pub(super) is_overdue: bool,
}

impl Partitions {
    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        self.0.values().any(|waiting| !waiting.is_overdue && waiting.since.is_some_and(|since| since <= time))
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
        let answer = peek(kafka, topic, &from, &to).await?;
        budget.is_spent = answer.is_none();
        self.unanswered_at = answer.is_none().then(Instant::now);
        self.has_record = answer == Some(true);
        if answer == Some(false) {
            self.empty_until = end;
        }
        Ok(())
    }
}
