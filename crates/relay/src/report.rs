//! The totals of a run.

use futures::{Stream, StreamExt};

use crate::Error;

/// The totals of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of rows that the broker acknowledged.
    pub published: usize,
    /// The number of iterations that failed and were retried.
    pub failed_turns: usize,
}

impl Report {
    pub(crate) fn add(&mut self, other: Self) {
        self.published += other.published;
        self.failed_turns += other.failed_turns;
    }
}

/// Adds the reports of the relays that end to `total`. An unfinished repair is returned last, because dropping the
/// other relays would lose their repairs too.
pub(crate) async fn add_reports(
    mut total: Report,
    mut ended: impl Stream<Item = Result<Report, Error>> + Unpin,
) -> Result<Report, Error> {
    let mut unrepaired = None;
    while let Some(report) = ended.next().await {
        match report {
            Err(error @ Error::LateCopies(_)) => {
                if let Some(earlier) = unrepaired.replace(error) {
                    tracing::error!("{earlier}");
                }
            }
            report => total.add(report?),
        }
    }
    unrepaired.map_or(Ok(total), Err)
}
