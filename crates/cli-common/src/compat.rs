//! Deprecated aliases that keep the public names of earlier releases working.

use crate::interrupt::Interrupt;

impl Interrupt {
    #[doc(hidden)]
    #[deprecated(note = "use `wait`")]
    pub async fn heard(self) {
        self.wait().await;
    }

    #[doc(hidden)]
    #[deprecated(note = "use `run_until_signal`")]
    pub async fn unless<T>(self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        self.run_until_signal(work).await
    }
}
