//! Waits until the groups that ignore `outbox-after` have read the topic.

use std::{ops::Range, time::Duration};

use messaging::{group::GroupOffset, reader};
use tokio::time::{Instant, sleep};

use super::{
    groups::Groups,
    waiter::{Poll, Waiter},
};
use crate::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PAUSED_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A group is nearly current if it commits the topic's end within this time. Most clients commit every five seconds.
const MAX_DELAY: Duration = Duration::from_secs(6);
/// The longest wait for an open transaction in one poll.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The ends of the topic's partitions at one moment, which some groups must reach.
struct Goal {
    started: Instant,
    groups: Vec<String>,
    /// The range from the log start offset to the high watermark of each partition.
    logs: Vec<Range<i64>>,
    /// The offset after each partition's last committed record. It is looked up once a group is behind.
    record_ends: Option<Vec<i64>>,
}

impl Goal {
    async fn now(client: &Groups<'_>, groups: Vec<String>, count: usize) -> Result<Self> {
        Ok(Self {
            started: Instant::now(),
            groups,
            logs: client.offset_ranges(count).await?,
            record_ends: None,
        })
    }

    /// Describes the groups that have not reached the goal, or returns `None` if all have.
    async fn awaited(&mut self, client: &Groups<'_>) -> Result<Option<String>> {
        let mut positions = Vec::new();
        for name in &self.groups {
            let committed = client.committed(name, self.logs.len()).await?;
            let position = |(partition, log): (i32, &Range<i64>)| match committed.get(&partition) {
                Some(GroupOffset::Tracked(offset) | GroupOffset::Reset(offset)) => log.start.max(*offset),
                _ => log.start,
            };
            positions.push(Vec::from_iter((0..).zip(&self.logs).map(position)));
        }

        let ends = match &mut self.record_ends {
            Some(ends) => ends,
            unknown => {
                let unread = Vec::from_iter(self.logs.iter().enumerate().map(|(partition, log)| {
                    positions.iter().map(|of_group| of_group[partition]).fold(log.end, i64::min)..log.end
                }));
                unknown.insert(
                    reader::record_ends(client.kafka, &client.request.topic, &unread, READ_TIMEOUT).await?,
                )
            }
        };

        let awaited = Vec::from_iter(self.groups.iter().zip(&positions).filter_map(|(name, positions)| {
            let partition = positions.iter().zip(ends.iter()).position(|(position, end)| position < end)?;
            Some(format!("group {name} to commit the end of partition {partition}"))
        }));
        Ok((!awaited.is_empty()).then(|| awaited.join("; ")))
    }
}

/// Waits until a pause would be short, and returns the groups that it must wait for. Publishing continues meanwhile.
pub(super) async fn wait_until_nearly_current(
    client: &mut Groups<'_>,
    count: usize,
    waiter: &Waiter<'_>,
) -> Result<Vec<String>> {
    let limit = client.request.timeout;
    let mut goal: Option<Goal> = None;
    let mut is_first = true;

    let poll = async || loop {
        let current = match &mut goal {
            Some(current) => current,
            none => {
                let groups = client.active_others().await?;
                if groups.is_empty() {
                    return Ok(Poll::Ready((groups, Duration::ZERO)));
                }
                none.insert(Goal::now(client, groups, count).await?)
            }
        };
        if let Some(awaited) = current.awaited(client).await? {
            // A group that has stopped would never reach the goal.
            if current.started.elapsed() > MAX_DELAY {
                let active = client.active_others().await?;
                current.groups.retain(|name| active.contains(name));
            }
            return Ok(Poll::Pending(awaited));
        }

        // The first goal may have come just before a commit, so only a later one shows the time between commits.
        let delay = current.started.elapsed();
        if !is_first && delay <= MAX_DELAY {
            return Ok(Poll::Ready((std::mem::take(&mut current.groups), delay)));
        }
        is_first = false;
        goal = None;
    };
    let (groups, delay) = waiter.until(limit, POLL_INTERVAL, poll).await?;

    // A client that commits on a timer has just done so. A pause that began now would last for its whole interval.
    waiter.unless_interrupted(sleep(delay * 3 / 4)).await?;
    Ok(groups)
}

/// Returns the high watermarks of the first `count` partitions, once `groups` have read every record below them.
pub(super) async fn wait_until_read(
    client: &Groups<'_>,
    groups: &[String],
    count: usize,
    limit: Duration,
    waiter: &Waiter<'_>,
) -> Result<Vec<i64>> {
    let mut goal: Option<Goal> = None;

    let poll = async || {
        let current = match &mut goal {
            Some(current) => current,
            none => none.insert(Goal::now(client, groups.to_vec(), count).await?),
        };
        Ok(match current.awaited(client).await? {
            Some(awaited) => Poll::Pending(awaited),
            None => Poll::Ready(current.logs.iter().map(|log| log.end).collect()),
        })
    };
    waiter.until(limit, PAUSED_POLL_INTERVAL, poll).await
}
