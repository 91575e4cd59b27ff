//! What a consumer checks and creates before it reads.

use std::time::Duration;

use messaging::admin::{self, TopicSpec};
use sea_orm::DbErr;

use super::Consumer;
use crate::{Error, setup};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Consumer {
    #[doc(hidden)]
    pub async fn prepare_topics(&self) -> Result<(), Error> {
        for topic in &self.options.topics {
            admin::offsets(&self.kafka, topic, setup::TIMEOUT).await?;
            let dead_letters = events::topic::dead_letter(topic, self.name);
            setup::create_if_missing(&self.kafka, &dead_letters, TopicSpec::of_dead_letters).await?;
        }
        Ok(())
    }

    pub(super) async fn prepare(&mut self) -> Result<(), Error> {
        self.prepare_topics().await?;

        // Without a hold, a redrive refuses to reorder the key. The consumer can therefore go on.
        if self.options.dead_letter_aggregates_wait && retry(|| inbox::is_denied_holds(&self.db)).await {
            tracing::warn!(
                "a dead letter will not hold its key's later events; grant this role SELECT, INSERT, UPDATE and \
                 DELETE on dead_letter_waits, and restart"
            );
            self.options.dead_letter_aggregates_wait = false;
        }
        Ok(())
    }

    /// Gives the inbox's rows both forms of id, if an older release has stored only one.
    pub(super) async fn add_event_ids(&self) {
        let mut before = None;
        while let Some(reached) = retry(|| inbox::add_event_ids(&self.db, self.name, before)).await {
            before = Some(reached);
        }
    }
}

async fn retry<T, F: Future<Output = Result<T, DbErr>>>(query: impl Fn() -> F) -> T {
    loop {
        match database::with_timeout(query()).await {
            Ok(answer) => return answer,
            Err(error) => tracing::warn!(%error, "failed to prepare the inbox; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
