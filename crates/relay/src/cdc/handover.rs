//! Decides the publish mode, and hands the shards back from CDC to polling.

use outbox::{Leader, Mode as PublishMode};

use crate::{Mode, Setup};

/// Returns the outbox's publish mode, or polling if this Postgres role cannot stream. For polling, this also releases
/// the stream's shards and drops its replication slot. Returns `None` if the outbox is set to polling but another
/// replica still streams.
pub(crate) async fn effective_mode(setup: &Setup) -> Result<Option<PublishMode>, outbox::Error> {
    let mut leader = Leader::connect(&setup.options.direct_session(&setup.source)).await?;
    let (mode, cdc_error) = leader.effective_mode().await?;
    if mode == PublishMode::Cdc {
        return Ok(Some(PublishMode::Cdc));
    }
    let released = leader.hand_over_to_polling().await?;
    let Some(cdc_error) = cdc_error else { return Ok(released.then_some(PublishMode::Polling)) };
    match (released, setup.mode) {
        // This role cannot stream and no other replica is streaming, so fall back to polling.
        (true, _) => {}
        // This role cannot stream, but another replica is streaming.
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
