//! Computes the checkpoint: the Kafka offsets at which the next restore check starts reading.
//!
//! The check must know which of the records that it replays were dead-lettered. The checkpoint therefore has offsets
//! for the dead-letter topics too. Every dead letter below those offsets belongs to a record below the checkpoint, so
//! the check need not read it.

use messaging::{Offsets, group::Group};

use crate::recovery::{Error, Participant};

/// The ends of the dead-letter topics, and the ends of the input topics just afterwards. All of those dead letters
/// belong to records below `inputs`.
struct Ends {
    dead_letters: Offsets,
    inputs: Offsets,
}

#[derive(Default)]
pub(super) struct Checkpoints {
    /// Its dead-letter offsets enter the checkpoint once the consumer has reached its input offsets.
    candidate: Option<Ends>,
}

impl Checkpoints {
    /// Returns the checkpoint that follows `previous`.
    pub(super) async fn next(
        &mut self,
        service: &Participant,
        group: &Group,
        previous: Option<&Offsets>,
    ) -> Result<Offsets, Error> {
        let topics = &service.consumer.topics;
        let has_waited = self.candidate.is_some();
        let candidate = match self.candidate.take() {
            Some(candidate) => candidate,
            None => {
                let dead_letters = group.ends(&service.dead_letter_topics()).await?;
                Ends { dead_letters, inputs: group.ends(topics).await? }
            }
        };
        // The group's committed offsets are safe, because the records below them were applied in transactions that have
        // committed. Any backup that contains the checkpoint therefore contains their effects too.
        let consumed = group.committed(topics).await?.offsets;
        // The next check would report expired offsets as lost in a restore. The consumer reports them as a gap instead.
        let consumed = consumed.zip(&group.starts(topics).await?, i64::max);
        // Read the topics only if a comparison of the offsets has already failed once, because that costs more.
        let is_reached = consumed.has_reached(&candidate.inputs)
            || has_waited && !service.has_input_between(group, &consumed, &candidate.inputs).await?;
        let dead_letters = if is_reached {
            candidate.dead_letters
        } else {
            self.candidate = Some(candidate);
            inherited_dead_letter_offsets(service, previous, &consumed)
        };
        let published = group.ends(service.output()).await?;
        Ok(consumed.iter().chain(published.iter()).chain(dead_letters.iter()).collect())
    }
}

/// Returns the dead-letter offsets of `previous`, for a new checkpoint with the input offsets `consumed`. Returns none
/// if an input offset has moved backwards, which happens when an operator resets the group.
pub(super) fn inherited_dead_letter_offsets(
    service: &Participant,
    previous: Option<&Offsets>,
    consumed: &Offsets,
) -> Offsets {
    let of_topics = |topics: &[String]| -> Offsets {
        let all = previous.into_iter().flat_map(Offsets::iter);
        all.filter(|(topic, ..)| topics.iter().any(|wanted| wanted == topic)).collect()
    };
    match consumed.has_reached(&of_topics(&service.consumer.topics)) {
        true => of_topics(&service.dead_letter_topics()),
        false => Offsets::default(),
    }
}

#[cfg(test)]
mod tests {
    use messaging::{KafkaOptions, consumer::ConsumerOptions};

    use super::*;

    #[test]
    fn dead_letter_offsets_are_dropped_when_the_group_is_reset_to_earlier_offsets() {
        let consumer = ConsumerOptions {
            group: "billing".to_owned(),
            topics: vec!["orders".to_owned()],
            members: std::num::NonZeroUsize::MIN,
            batch_max_records: 1,
            batch_wait_ms: 0,
            dead_letter_aggregates_wait: false,
        };
        let service = Participant {
            name: "billing",
            db: Default::default(),
            kafka: KafkaOptions::new("none"),
            consumer,
            isolates_failures: false,
            output_topic: "bills".to_owned(),
        };
        let dead_letters = ("orders.billing.dlq", 0, 3);
        let previous = Offsets::from_iter([("orders", 0, 10), ("bills", 0, 99), dead_letters]);
        let inherited = |consumed| {
            inherited_dead_letter_offsets(
                &service,
                Some(&previous),
                &Offsets::from_iter([("orders", 0, consumed)]),
            )
        };
        assert_eq!(inherited(10), Offsets::from_iter([dead_letters]));
        assert_eq!(inherited(9), Offsets::default());
    }
}
