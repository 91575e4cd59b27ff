//! Holds the latest result of a repeated read, and withholds it once it is out of date.

use std::{sync::Arc, time::Duration};

use operations::timed::{self, ReadError};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

/// The shortest pause between two samples, and between two updates of a live page.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause with a few outboxes.
pub(crate) const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// A pause is this many times as long as the read before it.
const PAUSE_FACTOR: u32 = 25;
/// A sample is out of date once the next one is this late.
const GRACE: Duration = Duration::from_secs(30);
/// How long a request waits for a sample. This is long enough for one read to time out.
const WAIT: Duration = timed::TIMEOUT.saturating_add(Duration::from_secs(2));

/// The pause after a read that started at `began`. A slower read gets a longer pause, so that the console adds little
/// load to a busy server.
pub(crate) fn pause_after(began: Instant, longest: Duration) -> Duration {
    (began.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, longest)
}

#[derive(Default)]
pub(crate) struct Sampled<T> {
    sample: watch::Sender<Option<Sample<T>>>,
    wake: Notify,
}

struct Sample<T> {
    value: Arc<T>,
    began: Instant,
    valid_until: Instant,
}

impl<T> Sampled<T> {
    /// Stores the result of `read`, and then waits until the next sample is due.
    pub(super) async fn sample(&self, read: impl Future<Output = T>, longest_pause: Duration) {
        let began = Instant::now();
        let value = Arc::new(read.await);
        let pause = pause_after(began, longest_pause);
        let valid_until = Instant::now() + pause + began.elapsed() + GRACE;
        self.sample.send_replace(Some(Sample { value, began, valid_until }));
        let _either = timeout(pause, self.wake.notified()).await;
    }

    pub(crate) fn latest(&self) -> Result<Arc<T>, ReadError> {
        let why = match &*self.sample.borrow() {
            Some(sample) if Instant::now() < sample.valid_until => return Ok(Arc::clone(&sample.value)),
            Some(sample) => format!(
                "The figures are unknown. The last sample is {} s old.",
                sample.began.elapsed().as_secs()
            ),
            None => "The figures are unknown. The first sample is still being read.".to_owned(),
        };
        Err(ReadError(why))
    }

    /// Returns the latest sample. Just after start-up, waits for the first one.
    pub(crate) async fn get(&self) -> Result<Arc<T>, ReadError> {
        let _checked_below = timeout(WAIT, self.sample.subscribe().wait_for(Option::is_some)).await.is_ok();
        self.latest()
    }

    /// Takes a new sample at once, so that the next page shows the effect of an operator's action.
    pub(crate) async fn refresh(&self) {
        let (now, mut samples) = (Instant::now(), self.sample.subscribe());
        self.wake.notify_one();
        let is_new = |sample: &Option<Sample<T>>| sample.as_ref().is_some_and(|sample| sample.began >= now);
        let _shown_later_otherwise = timeout(WAIT, samples.wait_for(is_new)).await.is_ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sample_is_unknown_before_the_first_read_and_while_a_read_hangs() {
        let sampled = Sampled::default();
        assert!(sampled.latest().is_err());
        sampled.sample(async { 7 }, MAX_INTERVAL).await;
        assert_eq!(*sampled.latest().unwrap(), 7);
        timeout(2 * GRACE, sampled.sample(std::future::pending(), MAX_INTERVAL)).await.unwrap_err();
        assert!(sampled.latest().is_err());
    }
}
