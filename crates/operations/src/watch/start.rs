//! Presumes where a group begins in a partition without a committed offset. Many clients begin at the end.

use std::time::SystemTime;

use inbox::Session;
use messaging::{Offsets, group::Group};

use super::cursors::{self, committed};
use crate::{Result, timestamp::unix_ms, verify::inbox::oldest_id_time};

/// The records before this position need not be waiting for the consumer.
#[derive(Clone, Default)]
pub(crate) enum PresumedStart {
    /// Brew's own consumers read every record.
    #[default]
    Beginning,
    /// Where a watch began.
    Offsets(Offsets),
    /// When an unwatched consumer stored its oldest id.
    Time(SystemTime),
}

impl PresumedStart {
    /// For a consumer that has its own Kafka client.
    pub(crate) async fn read(session: Session<'_>, is_watched: bool) -> Result<Self> {
        if is_watched {
            return Ok(Self::Offsets(cursors::offsets_by(session, |cursor| cursor.judged_from).await?));
        }
        Ok(oldest_id_time(session).await?.map_or(Self::Beginning, Self::Time))
    }

    /// Returns the group's committed `offsets`, with this start for each partition that has none.
    pub(crate) async fn fill(
        &self,
        group: &Group,
        topics: &[String],
        offsets: &Offsets,
    ) -> Result<Offsets, messaging::Error> {
        let starts = match self {
            Self::Offsets(starts) => starts.clone(),
            Self::Time(time) if offsets.iter().any(|(_, _, offset)| offset == 0) => {
                group.at_time(topics, unix_ms(*time)).await?.zip(&group.ends(topics).await?, i64::min)
            }
            Self::Beginning | Self::Time(_) => return Ok(offsets.clone()),
        };

        // Only a survey tells a missing offset from a rewind to the first record.
        let mut logs = Vec::new();
        for topic in topics {
            let may_skip = |(name, partition, offset): (&str, i32, i64)| {
                name == topic && offset == 0 && starts.get(name, partition) > 0
            };
            if offsets.iter().any(may_skip) {
                logs.extend(group.survey(topic, None).await?);
            }
        }
        let missing = logs.iter().filter(|(_, log)| committed(log).is_none());
        let presumed = missing
            .map(|(name, _)| (name.topic.as_str(), name.partition, starts.get(&name.topic, name.partition)));
        Ok(offsets.iter().chain(presumed).collect())
    }
}
