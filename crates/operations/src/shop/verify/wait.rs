//! Repeats the audit while orders are still in progress.

use std::time::Duration;

use tokio::time::Instant;

use super::{Finding, Totals, audit};
use crate::{Result, shop::Servers};

/// The shortest pause between two audits. After a slower audit the pause is as long as the audit, so that auditing a
/// large shop does not starve its services.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// When [`audit_until_settled`] gives up, although an invariant does not hold yet.
#[derive(Debug, Clone, Copy)]
pub struct WaitLimits {
    /// The longest total wait.
    pub whole: Duration,
    /// The longest wait during which the audit's counts do not change.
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
