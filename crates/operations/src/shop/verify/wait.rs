//! Checks the shop's invariants repeatedly, to give orders that are still in progress time to finish.

use std::time::Duration;

use tokio::time::Instant;

use super::{Finding, Totals, audit};
use crate::{Result, shop::Servers};

/// The minimum pause between two checks of the shop's invariants. After a check that takes longer than this, the pause
/// lasts as long as the check did. This keeps the checks from starving the services of a large shop.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// The time limits after which [`audit_until_settled`] stops waiting for all invariants to hold.
#[derive(Debug, Clone, Copy)]
pub struct WaitLimits {
    /// The limit on the total time spent waiting.
    pub whole: Duration,
    /// Waiting also ends once the shop's [`Totals`] and the numbers of violations have not changed for this long.
    pub quiet: Duration,
}

/// Checks the shop's invariants repeatedly, until all of them hold or one of the `limits` is reached. Returns the
/// result of the last check.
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
