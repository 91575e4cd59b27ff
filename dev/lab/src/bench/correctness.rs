//! Checks that a topic contains the expected events. A benchmark reports results only if its check passes.

use events::header;
use messaging::Received;
use serde::Serialize;

use super::order_rule::OrderRule;

/// The number of events checked, and the violations found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Check {
    pub(crate) events: u64,
    pub(crate) lost: u64,
    /// The number of extra copies of events. A benchmark injects no faults, so any duplicate is an error.
    pub(crate) duplicates: u64,
    /// The number of events that appeared after a later event of the same aggregate. Duplicates are not counted.
    pub(crate) out_of_order: u64,
    /// Descriptions of any other violations.
    pub(crate) other: Vec<String>,
}

impl Check {
    pub(crate) fn passed(&self) -> bool {
        self.lost == 0 && self.duplicates == 0 && self.out_of_order == 0 && self.other.is_empty()
    }

    /// Adds the counts and violations of another check.
    pub(crate) fn add(&mut self, other: Self) {
        self.events += other.events;
        self.lost += other.lost;
        self.duplicates += other.duplicates;
        self.out_of_order += other.out_of_order;
        self.other.extend(other.other);
    }

    /// Records a violation unless `count` is zero.
    pub(crate) fn expect_zero(&mut self, count: u64, description: &str) {
        if count > 0 {
            self.other.push(format!("{count} {description}"));
        }
    }
}

/// A correctness check and the benchmark's results. The results are `None` if the check failed.
#[derive(Debug, Serialize)]
pub(crate) struct Checked<T> {
    pub(crate) check: Check,
    pub(crate) figures: Option<T>,
}

impl<T> Checked<T> {
    pub(crate) fn new(check: Check, figures: T) -> Self {
        let figures = check.passed().then_some(figures);
        Self { check, figures }
    }
}

/// Checks that a topic contains the outbox ids 1 to `events` exactly once, in order per aggregate. Pass each
/// partition's records to [`Self::add`] in offset order.
#[derive(Default)]
pub(crate) struct TopicChecker {
    /// Whether each outbox id has appeared. Id 1 is at index 0.
    seen: Vec<bool>,
    order: OrderRule,
    duplicates: u64,
    out_of_order: u64,
    unknown_ids: u64,
    wrong_partition: u64,
    wrong_key: u64,
}

impl TopicChecker {
    pub(crate) fn new(events: u64) -> Self {
        Self { seen: vec![false; usize::try_from(events).unwrap_or(usize::MAX)], ..Self::default() }
    }

    pub(crate) fn add(&mut self, record: &Received) {
        if record.header(header::AGGREGATE_ID).map(str::as_bytes) != Some(record.key.as_slice()) {
            self.wrong_key += 1;
        }
        let id = record.header(header::OUTBOX_ID).and_then(|id| id.parse::<i64>().ok()).unwrap_or_default();
        let Some(seen) = usize::try_from(id - 1).ok().and_then(|index| self.seen.get_mut(index)) else {
            self.unknown_ids += 1;
            return;
        };
        if std::mem::replace(seen, true) {
            self.duplicates += 1;
            return;
        }
        let violations = self.order.check(&record.key, record.partition, Some(id));
        self.wrong_partition += u64::from(violations.wrong_partition);
        self.out_of_order += u64::from(violations.out_of_order);
    }

    pub(crate) fn finish(self) -> Check {
        let mut check = Check {
            events: self.seen.len() as u64,
            lost: self.seen.iter().filter(|seen| !**seen).count() as u64,
            duplicates: self.duplicates,
            out_of_order: self.out_of_order,
            other: Vec::new(),
        };
        check.expect_zero(self.unknown_ids, "without a matching outbox row");
        check.expect_zero(self.wrong_partition, "in a different partition from their aggregate");
        check.expect_zero(self.wrong_key, "whose aggregate-id header differs from the key");
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: &str, key: &str, partition: i32) -> Received {
        let header = |name: &str, value: &str| messaging::Header::new(name, Some(value.as_bytes()));
        Received {
            topic: "bench".to_owned(),
            partition,
            key: key.as_bytes().to_vec(),
            payload: b"{}".to_vec(),
            headers: vec![header(header::OUTBOX_ID, id), header(header::AGGREGATE_ID, key)],
            ..Received::default()
        }
    }

    fn check_records(records: &[(&str, &str, i32)]) -> Check {
        let mut checker = TopicChecker::new(4);
        records.iter().for_each(|(id, key, partition)| checker.add(&record(id, key, *partition)));
        checker.finish()
    }

    const GOOD: [(&str, &str, i32); 4] = [("1", "a", 0), ("3", "b", 1), ("2", "a", 0), ("4", "b", 1)];

    #[test]
    fn topic_checker_passes_a_topic_with_every_event_once_and_in_order() {
        assert_eq!(check_records(&GOOD), Check { events: 4, ..Check::default() });
        assert!(check_records(&GOOD).passed());
    }

    /// The violations are a lost event, a duplicate, a reordered event, an unknown id and a wrong partition.
    #[test]
    fn topic_checker_counts_each_kind_of_violation() {
        let with = |more: (&'static str, &'static str, i32)| {
            check_records(&GOOD.into_iter().chain([more]).collect::<Vec<_>>())
        };
        let lost = check_records(&GOOD[..3]);
        assert_eq!((lost.lost, lost.passed()), (1, false));
        let twice = with(("2", "a", 0));
        assert_eq!((twice.duplicates, twice.out_of_order, twice.passed()), (1, 0, false));
        let backwards = check_records(&[("2", "a", 0), ("1", "a", 0), ("3", "b", 1), ("4", "b", 1)]);
        assert_eq!((backwards.out_of_order, backwards.lost, backwards.passed()), (1, 0, false));
        for unknown_id in ["5", "0", "-1", "x", ""] {
            assert_eq!(with((unknown_id, "a", 0)).other, ["1 without a matching outbox row"]);
        }
        let split = check_records(&[("1", "a", 0), ("2", "a", 1), ("3", "b", 1), ("4", "b", 1)]);
        assert_eq!(split.other, ["1 in a different partition from their aggregate"]);
    }

    #[test]
    fn topic_checker_reports_a_record_whose_key_differs_from_its_aggregate_id_header() {
        let mut checker = TopicChecker::new(1);
        checker.add(&Received { key: b"b".to_vec(), ..record("1", "a", 0) });
        assert_eq!(checker.finish().other, ["1 whose aggregate-id header differs from the key"]);
    }

    #[test]
    fn benchmark_results_are_omitted_if_the_correctness_check_fails() {
        assert_eq!(Checked::new(check_records(&GOOD), 7).figures, Some(7));
        assert_eq!(Checked::new(check_records(&GOOD[..3]), 7).figures, None);
    }
}
