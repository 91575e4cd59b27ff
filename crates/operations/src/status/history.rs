//! The last hour of one figure, in at most 360 points.

use std::{collections::VecDeque, sync::LazyLock};

use tokio::time::Instant;

const STEP_SECONDS: u32 = 10;
const STEPS: u32 = 3600 / STEP_SECONDS;

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Each point has the number of a ten-second step, and the highest value in that step. The value is NaN if no read in
/// that step succeeded.
#[derive(Clone, Default)]
pub struct History(VecDeque<(u32, f32)>);

impl History {
    /// `value` is `None` if it is unknown.
    pub(super) fn record(&mut self, value: Option<f64>) {
        let (now, value) = (current_step(), value.map_or(f32::NAN, |value| value as f32));
        self.0.retain(|(step, _)| now - step < STEPS);
        match self.0.back_mut() {
            Some((step, highest)) if *step == now => *highest = highest.max(value),
            _ => self.0.push_back((now, value)),
        }
    }

    /// Each point's age in seconds and its value, oldest first.
    pub fn points(&self) -> impl Iterator<Item = (u32, Option<f32>)> {
        let now = current_step();
        self.0.iter().map(move |(step, value)| {
            ((now - step) * STEP_SECONDS, Some(*value).filter(|value| !value.is_nan()))
        })
    }
}

fn current_step() -> u32 {
    STARTED.elapsed().as_secs() as u32 / STEP_SECONDS
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn history_keeps_one_hour_and_does_not_store_an_unknown_value_as_zero() {
        let mut history = History::default();
        for second in 0..7200 {
            history.record((second < 7100).then_some(5.0));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let values: Vec<_> = history.points().map(|(_, value)| value).collect();
        assert_eq!((values.len(), values[0], values[359]), (360, Some(5.0), None));
    }
}
