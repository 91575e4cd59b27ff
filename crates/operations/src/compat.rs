//! Deprecated aliases that keep the public names of earlier releases working. The `verify` module exports them.

#[doc(hidden)]
#[deprecated(note = "use `WaitLimits`")]
pub use crate::shop::verify::WaitLimits as Patience;
#[doc(hidden)]
#[deprecated(note = "use `audit_until_settled`")]
pub use crate::shop::verify::audit_until_settled as at_rest;

impl crate::dead_letters::Queue {
    /// Does the same as [`Self::read`].
    pub async fn read_bounded(
        subscription: &crate::dead_letters::Subscription,
        kafka: &messaging::KafkaOptions,
    ) -> crate::Result<Self> {
        Self::read(subscription, kafka).await
    }
}
