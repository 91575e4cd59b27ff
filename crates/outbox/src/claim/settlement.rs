//! What a publisher reports about the rows of a claim.

use std::time::Duration;

/// The outcome for a claim's rows, by their positions in [`Claim::rows`](crate::Claim::rows). Rows that are not
/// listed stay pending.
#[derive(Debug, Clone, Copy, Default)]
pub struct Settlement<'a> {
    /// Rows that the broker has acknowledged.
    pub acknowledged: &'a [usize],
    /// Rows to retry, each with the reason and the delay. Later rows of their aggregates wait until the retry succeeds.
    pub waiting: &'a [(usize, String, Duration)],
    /// Rows to park, each with the reason. A parked row is not retried, and waits for an operator's decision.
    pub parked: &'a [(usize, String)],
    /// Whether later rows may overtake a parked row of their aggregate.
    pub pass_parked: bool,
}
