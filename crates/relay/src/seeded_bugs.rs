//! A deliberately incorrect publisher, which tests use to prove that `brewctl verify` detects its bugs. Only test
//! builds can enable it.

use messaging::producer::{Ack, Producer, SendOutcome};
use outbox::{Claim, PendingRow, SHARDS, Session};
use runtime::seeded::{Bug, seeded};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    Report, Setup, TurnError,
    publish::{Batch, Choice, Strategy, Worker},
};

pub(crate) fn any_armed() -> bool {
    [Bug::MarksUnsent, Bug::ForgesEventId, Bug::RewritesCopies, Bug::SendsBackwards, Bug::LeavesShards]
        .into_iter()
        .any(seeded)
}

pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Report {
    Worker::new(setup.clone(), Buggy).run(stop.clone()).await
}

struct Buggy;

impl Strategy for Buggy {
    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        Session::connect(&setup.options.session(&setup.source)).await
    }

    async fn choose(&mut self, session: &mut Session, _truncated: bool) -> Result<Choice, outbox::Error> {
        let mut shards = session.poll().await?.shards;
        shards.retain(|shard| *shard < SHARDS / 2 || !seeded(Bug::LeavesShards));
        Ok(Choice::claim_or_idle(shards))
    }

    async fn produce(
        &self,
        producer: &mut Producer,
        _claim: &Claim<'_>,
        batch: Batch<'_>,
    ) -> Result<SendOutcome, TurnError> {
        let rewritten: Vec<String> = batch.rows.iter().map(|row| format!("{} ", row.payload)).collect();
        let (mut rows, count) = (batch.rows.to_vec(), batch.rows.len());
        if seeded(Bug::MarksUnsent) {
            rows.truncate(count / 2);
        } else if seeded(Bug::ForgesEventId) {
            rows.iter_mut().for_each(|row| row.event_id = Uuid::new_v4());
        } else if seeded(Bug::RewritesCopies) {
            rows.extend(
                batch.rows.iter().zip(&rewritten).map(|(row, payload)| PendingRow { payload, ..row.clone() }),
            );
        } else if seeded(Bug::SendsBackwards) {
            rows.reverse();
        }
        let mut outcome = Batch { rows: &rows, ..batch }.send(producer).await;
        outcome.acks.resize(count, Some(Ack { partition: 0, offset: 0 }));
        if seeded(Bug::SendsBackwards) {
            outcome.acks.reverse();
        }
        Ok(outcome)
    }
}
