//! Repeats the check of the shop's invariants (the audit) while orders are still in progress.

use std::time::Duration;

use tokio::time::Instant;

use super::{Finding, Totals, audit};
use crate::{Result, shop::Servers};

/// The minimum pause between two audits. If an audit takes longer than this, the pause is as long as that audit took,
/// so that auditing a large shop does not starve its services.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// The time limits after which [`audit_until_settled`] stops waiting for all invariants to hold.
#[derive(Debug, Clone, Copy)]
pub struct WaitLimits {
    /// The limit on the total time spent waiting.
    pub whole: Duration,
    /// The limit on how long successive audits may return unchanged counts.
    pub quiet: Duration,
}

/// Audits the shop until all invariants hold or one of the `limits` is reached. Returns the last audit's result.
pub async fn audit_until_settled(servers: &Servers, limits: WaitLimits) -> Result<(Totals, Vec<Finding>)> {
    let deadline = Instant::now() + limits.whole;
    let (mut previous, mut changed_at) = (None, Instant::now());
    loop {
        let started = Instant::now();
        let (totals, findings) = audit(servers).await?;
        let pause = MIN_PAUSE.max(started.elapsed());
        let counts = (totals.clone(), findings.iter().map(|finding| finding.violations).collect::<Vec<_>>());
        if previous.as_ref() != Some(&counts) {
            (previous, changed_at) = (Some(counts), Instant::now());
        }
        let holds = findings.iter().all(Finding::holds);
        if holds || Instant::now() > deadline || changed_at.elapsed() > limits.quiet {
            return Ok((totals, findings));
        }
        tokio::time::sleep(pause).await;
    }
}
