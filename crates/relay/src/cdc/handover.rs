//! Decides the publish mode, and reassigns the shards from CDC to polling when the outbox leaves CDC mode.

use outbox::cdc::{Leader, Mode as PublishMode};

use crate::{Mode, Setup};

/// Returns the outbox's publish mode. Falls back to polling if the relay's Postgres role cannot read the WAL. Before it
/// returns `PublishMode::Polling`, this function reassigns the shards from CDC to polling, and drops the replication
/// slot. Returns `None` if the outbox is set to polling but another replica is still reading the WAL.
pub(crate) async fn effective_mode(setup: &Setup) -> Result<Option<PublishMode>, outbox::Error> {
    let mut leader = Leader::connect(&setup.direct_session()).await?;
    let (mode, cdc_error) = leader.effective_mode().await?;
    if mode == PublishMode::Cdc {
        return Ok(Some(PublishMode::Cdc));
    }
    let released = leader.hand_over_to_polling().await?;
    let Some(cdc_error) = cdc_error else { return Ok(released.then_some(PublishMode::Polling)) };
    match (released, setup.mode) {
        // This role cannot read the WAL and no other replica is reading it, so fall back to polling.
        (true, _) => {}
        // This role cannot read the WAL, but another replica is reading it.
        (false, Mode::UntilDrained) => return Ok(Some(PublishMode::Cdc)),
        (false, Mode::Forever) => return Err(cdc_error),
    }
    let (source, error) = (&setup.source.name, telemetry::chain(&cdc_error));
    tracing::error!(
        source,
        error,
        "the publish mode is cdc, but the WAL cannot be streamed; falling back to polling"
    );
    Ok(Some(PublishMode::Polling))
}
