//! Sets the switches in `outbox_control` that pause publishing and allow binary payloads.

use database::Decider;
use tokio_postgres::Client;

use super::audit::audited_update;
use crate::{Error, kafka::stamp::with_stamp};

/// Pauses or resumes publishing. Publishers finish their current batches, and notice the change at their next poll.
/// Returns false if the outbox was already in that state. Either change ends the pause of a `repartition`.
pub async fn pause(client: &mut Client, paused: bool, decider: Decider<'_>) -> Result<bool, Error> {
    let update = with_stamp(
        "update outbox_control
           set paused_at = case when $1 then clock_timestamp() end, paused_by = case when $1 then $2 end,
               paused_why = case when $1 then $3 end, repartition = null
         where (paused_at is not null) <> $1 or (:stamp) is null",
    );
    let action = if paused { "pause" } else { "resume" };
    audited_update(client, &update, &[&paused, &decider.who, &decider.why], action, decider).await
}

/// Allows writers to append binary payloads and tombstones. First upgrade every publisher to a version that supports
/// them. Returns false if they were already allowed.
pub async fn enable_binary(client: &mut Client, decider: Decider<'_>) -> Result<bool, Error> {
    let enable = "update outbox_control set binary_payloads = true where not binary_payloads";
    audited_update(client, enable, &[], "enable-binary", decider).await
}
