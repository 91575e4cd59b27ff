//! Waiting for the shop to come to rest.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Result, shop::Servers};

use super::{Finding, Totals, audit};

/// Shortest pause between two looks. A look at much takes long, and is not to hold up what it waits for.
const PAUSE: Duration = Duration::from_millis(500);

/// When to stop looking although something is broken.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// After so long in any case.
    pub whole: Duration,
    /// When nothing has changed for so long.
    pub quiet: Duration,
}

/// Looks until all holds, or patience ends; returns the last look.
pub async fn at_rest(servers: &Servers, patience: Patience) -> Result<(Totals, Vec<Finding>)> {
    let deadline = Instant::now() + patience.whole;
    let (mut seen, mut changed) = (None, Instant::now());
    loop {
        let began = Instant::now();
        let (totals, findings) = audit(servers).await?;
        let pause = PAUSE.max(began.elapsed());
        let now = (totals.clone(), findings.iter().map(|finding| finding.violations).collect::<Vec<_>>());
        if seen.as_ref() != Some(&now) {
            (seen, changed) = (Some(now), Instant::now());
        }
        let holds = findings.iter().all(Finding::holds);
        if holds || Instant::now() > deadline || changed.elapsed() > patience.quiet {
            return Ok((totals, findings));
        }
        tokio::time::sleep(pause).await;
    }
}
