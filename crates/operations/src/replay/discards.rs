//! Recognises discarded events. A discard stores an event's id as a handler does, so only the audit trail shows it.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use events::Place;
use inbox::Session;
use messaging::Received;
use tokio_postgres::types::Type;

use crate::Result;

/// A decision has the time of the id that it stored. Version 1.0.0 stored a slightly later time.
const TOLERANCE: Duration = Duration::from_secs(5);

/// A dead letter's origin is where the consumer read it. The subject of a waiting or missing event begins with the
/// position of its first record.
const DISCARDS: &str = "
    select origin as place, at from dead_letter_decisions where topic = any ($2) and action = 'discard'
     union all
    select split_part(subject, ',', 1), at from inbox_decisions where (consumer, action) = ($1, 'skip')";

/// The times at which operators have discarded each record. They are in memory, because each needed a decision.
pub(super) struct Discards(HashMap<Place, Vec<SystemTime>>);

impl Discards {
    pub(super) async fn read(session: Session<'_>, topics: &[String]) -> Result<Self> {
        let letter_topics =
            Vec::from_iter(topics.iter().map(|topic| events::topic::dead_letter(topic, session.consumer)));

        let mut times = HashMap::<Place, Vec<SystemTime>>::new();
        for row in session.query(DISCARDS, &[(&letter_topics, Type::TEXT_ARRAY)]).await? {
            if let Ok(place) = row.try_get::<_, &str>("place")?.parse() {
                times.entry(place).or_default().push(row.try_get("at")?);
            }
        }
        Ok(Self(times))
    }

    /// When `record`, or the record that it is a redriven copy of, was discarded.
    pub(super) fn times(&self, record: &Received) -> Vec<SystemTime> {
        if self.0.is_empty() {
            return Vec::new();
        }
        [record.place(), record.first_place()]
            .iter()
            .filter_map(|place| self.0.get(place))
            .flatten()
            .copied()
            .collect()
    }
}

/// Whether the discard at `discarded_at` has stored the id. Otherwise another copy of the event was applied.
pub(super) fn has_stored(discarded_at: SystemTime, stored_at: SystemTime) -> bool {
    discarded_at.duration_since(stored_at).is_ok_and(|later| later <= TOLERANCE)
}
