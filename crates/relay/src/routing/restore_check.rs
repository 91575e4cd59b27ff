//! Decides whether a topic that has more partitions than stored may flow. Usually somebody has only added partitions.
//! But a restore can also have undone a cut, and the stored count would then move keys back.

use std::sync::Arc;

use messaging::layout::{Coverage, Layout, Sample, Writer, sample};
use outbox::kafka::{Problem, StoredTopic, set_problem};

use super::with_client;
use crate::{Setup, TurnError};

/// A topic flows unchecked after this many incomplete samples, so that one offline partition does not stop the others.
const ATTEMPTS: usize = 3;

pub(super) struct RestoreCheck {
    pub(super) setup: Setup,
    pub(super) topic: String,
    pub(super) stored: StoredTopic,
    pub(super) layout: Arc<Layout>,
}

impl RestoreCheck {
    /// Samples the topic, and stores the result.
    pub(super) async fn run(&self) -> Result<Option<Problem>, TurnError> {
        let Self { setup, topic, stored, .. } = self;
        // Acquiring fails only if the semaphore is closed, which never happens.
        let _permit = setup.database.samplers.acquire().await;
        let problem = problem(self.sample().await?.as_ref(), stored);

        if problem != stored.problem {
            with_client(setup, async |client| set_problem(client, topic, stored, problem).await).await?;
            if problem == Some(Problem::Unchecked) {
                tracing::warn!(
                    source = setup.source.name,
                    topic,
                    fix = "grant the Kafka login Read on the topic, or see `brewctl outbox repartition`",
                    "cannot read the topic's added partitions; publishing with the stored count"
                );
            }
        }
        Ok(problem)
    }

    /// Returns `None` if the brokers answer, but do not report the topic's offsets.
    async fn sample(&self) -> Result<Option<Sample>, TurnError> {
        let Self { setup, topic, layout, .. } = self;
        let name = with_client(setup, async |client| outbox::admin::source_name(client).await).await?;
        let writer = Writer { name, is_connector: setup.connector.is_some() };

        let mut latest = None;
        for _ in 0..ATTEMPTS {
            match sample(&setup.kafka, topic, layout, &writer, setup.options.connect_timeout()).await {
                Ok(found) if found.coverage != Coverage::TimedOut || found.exceeds(layout.partitions) => {
                    return Ok(Some(found));
                }
                Ok(found) => latest = Some(found),
                Err(error @ messaging::Error::BrokerAway(_)) => return Err(error.into()),
                Err(error) => {
                    tracing::debug!(topic, error = telemetry::chain(&error), "failed to sample a topic")
                }
            }
        }
        Ok(latest)
    }
}

fn problem(sample: Option<&Sample>, stored: &StoredTopic) -> Option<Problem> {
    let is_complete = sample.is_some_and(|sample| sample.coverage == Coverage::Complete);
    let may_have_records = sample.is_none_or(|sample| sample.has_records_beyond);
    // Other writers' records can push the evidence out of a later sample.
    let is_still_restored = stored.problem == Some(Problem::Restored) && (may_have_records || !is_complete);

    if is_still_restored || sample.is_some_and(|sample| sample.exceeds(stored.partitions)) {
        Some(Problem::Restored)
    } else {
        (may_have_records && !is_complete).then_some(Problem::Unchecked)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn unread_records_are_unchecked_and_never_clear_a_restore() {
        use Coverage::{Complete, Denied};
        use Problem::{Restored, Unchecked};
        for (before, coverage, has_records_beyond, header_count, expected) in [
            (None, Complete, true, 6, None),
            (None, Complete, false, 9, Some(Restored)),
            (None, Denied, false, 6, None),
            (None, Denied, true, 6, Some(Unchecked)),
            (Some(Unchecked), Complete, true, 6, None),
            (Some(Restored), Complete, true, 6, Some(Restored)),
            (Some(Restored), Denied, false, 6, Some(Restored)),
            (Some(Restored), Complete, false, 6, None),
        ] {
            let header_counts = BTreeSet::from([header_count]);
            let sample =
                Sample { has_records_beyond, has_own_records_beyond: false, header_counts, coverage };
            let partitioner = String::new();
            let stored =
                StoredTopic { topic_id: None, partitions: 6, partitioner, cuts: Vec::new(), problem: before };
            assert_eq!(problem(Some(&sample), &stored), expected, "{before:?} {sample:?}");
        }
    }
}
