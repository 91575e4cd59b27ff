//! Pauses outboxes, stores their cuts, and resumes them.

use std::{collections::BTreeSet, time::Duration};

use database::Decider;
use futures::future::{join_all, try_join_all};
use outbox::kafka::{self as stored, CutPause, StoredTopic};
use tokio::time::Instant;
use tokio_postgres::Client;

use super::{catch_up, groups::Groups, on_outbox, waiter::Waiter, writer::Writer};
use crate::{Database, Error, Result};

/// The longest that a pause waits for the running claims, and then for the consumer groups.
const MAX_PAUSED_WAIT: Duration = Duration::from_secs(25);

/// An outbox that needs a cut.
struct Outbox<'a> {
    database: &'a Database,
    client: Client,
    before: StoredTopic,
    counts_to_cut: BTreeSet<usize>,
    /// Set from the beginning of the pause until the cut is stored.
    pause: Option<CutPause>,
}

/// Raises the stored count of `writers` to `count`, and returns the length of their pause.
pub(super) async fn store_cuts(
    writers: &[&Writer],
    count: usize,
    groups: &mut Groups<'_>,
    waiter: &Waiter<'_>,
    decider: Decider<'_>,
) -> Result<Duration> {
    let topic = &groups.request.topic;
    let mut outboxes = Vec::new();
    for (writer, (client, before)) in
        writers.iter().zip(try_join_all(writers.iter().map(|one| one.open(topic))).await?)
    {
        let counts_to_cut = writer.counts_to_cut(before.partitions, count);
        // Another run may have stored the cut meanwhile.
        if !counts_to_cut.is_empty() {
            outboxes.push(Outbox { database: &writer.database, client, before, counts_to_cut, pause: None });
        }
    }
    let Some(&old_count) = outboxes.iter().filter_map(|outbox| outbox.counts_to_cut.last()).max() else {
        return Ok(Duration::ZERO);
    };
    let awaited = catch_up::wait_until_nearly_current(groups, old_count, waiter).await?;

    let started = Instant::now();
    let wanted = stored::Repartition { topic: topic.clone(), partitions: count };
    let limit = groups.request.timeout.min(MAX_PAUSED_WAIT);
    let paused_steps = async {
        // Every attempt must end before an error is returned, or its pause could not be abandoned.
        let begun = join_all(outboxes.iter_mut().map(|outbox| outbox.pause(wanted.clone(), decider))).await;
        begun.into_iter().collect::<Result<()>>()?;
        waiter.unless_interrupted(try_join_all(outboxes.iter_mut().map(Outbox::wait_for_claims))).await??;
        fail::fail_point!("repartition-paused", |_| std::process::abort());

        let ends = catch_up::wait_until_read(groups, &awaited, old_count, limit, waiter).await?;
        fail::fail_point!("repartition-drained", |_| std::process::abort());

        for outbox in &mut outboxes {
            outbox.store(&ends, decider).await?;
            fail::fail_point!("repartition-stored", |_| std::process::abort());
        }
        Ok::<_, Error>(())
    };

    let result = paused_steps.await;
    for abandoned in join_all(outboxes.into_iter().map(|outbox| outbox.abandon(decider))).await {
        if let Err(error) = abandoned {
            waiter.report(&format!("warning: an outbox may still be paused: {}", telemetry::chain(&error)));
        }
    }
    result.map(|()| started.elapsed())
}

impl Outbox<'_> {
    async fn pause(&mut self, wanted: stored::Repartition, decider: Decider<'_>) -> Result<()> {
        let begin = async { Ok(stored::begin_cut(&mut self.client, wanted, decider).await?) };
        self.pause = Some(on_outbox(self.database, begin).await?);
        Ok(())
    }

    async fn wait_for_claims(&mut self) -> Result<()> {
        on_outbox(self.database, async {
            Ok(stored::wait_for_claims(&mut self.client, MAX_PAUSED_WAIT).await?)
        })
        .await
    }

    /// Stores one cut at `ends` for each count that the outbox has used.
    async fn store(&mut self, ends: &[i64], decider: Decider<'_>) -> Result<()> {
        let mut cuts = self.before.cuts.clone();
        cuts.extend(self.counts_to_cut.iter().map(|count| ends[..*count].to_vec()));

        let store = async {
            let pause = self.pause.as_ref().ok_or(outbox::Error::PauseEnded)?;
            Ok(stored::store_cut(&mut self.client, pause, &self.before, &cuts, decider).await?)
        };
        on_outbox(self.database, store).await?;
        self.pause = None;
        Ok(())
    }

    /// Ends the pause, unless the cut has ended it.
    async fn abandon(self, decider: Decider<'_>) -> Result<()> {
        let Self { database, client, pause: Some(pause), .. } = self else { return Ok(()) };
        // The connection may be broken, or still wait for a lock.
        drop(client);

        let abandon = async { Ok(stored::abandon_cut(&mut database.open().await?, &pause, decider).await?) };
        on_outbox(database, abandon).await
    }
}
