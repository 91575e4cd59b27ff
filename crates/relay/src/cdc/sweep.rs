//! In CDC mode, some pending rows are not sent from the WAL. A sweep reads those rows from the outbox table and
//! publishes them.

use outbox::Session;

use crate::{
    Setup,
    publish::{Choice, Strategy},
};

/// The strategy for publishing from the table in CDC mode. It claims the shards that have pending rows. It considers
/// only shards that are assigned to CDC (`outbox_shard.streamed`).
pub(super) struct Sweep;

impl Strategy for Sweep {
    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        Ok(Session::connect(&setup.options.session(&setup.source)).await?.of_stream())
    }

    async fn choose(&mut self, session: &mut Session, _truncated: bool) -> Result<Choice, outbox::Error> {
        Ok(Choice::claim_or_idle(session.poll().await?.shards))
    }
}
