//! What a consumer checks and creates before it reads.

use std::time::Duration;

use inbox::{Schema, changes::stop_reason_on_pool, holds::is_denied_holds, offsets::can_store_offsets};
use messaging::{
    admin::{self, TopicSpec},
    consumer::ConsumeMode,
};
use sea_orm::DbErr;

use super::Consumer;
use crate::{Error, setup};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const NO_OFFSETS: &str = "the table inbox_offsets is missing or not granted; run `brewctl migrate --inbox \
                          --no-outbox`, and grant this role SELECT, INSERT and UPDATE on it";

impl Consumer {
    /// Checks that the topics exist, and creates their dead-letter topics. [`Self::run`] and [`Self::drain`] call this.
    ///
    /// # Errors
    /// Returns an error if Kafka is unreachable, a topic is missing, or the broker refuses to create a topic.
    pub async fn prepare_topics(&self) -> Result<(), Error> {
        for topic in &self.options.topics {
            admin::offsets(&self.kafka, topic, setup::TIMEOUT).await?;
            let dead_letters = events::topic::dead_letter(topic, self.name);
            setup::create_if_missing(&self.kafka, &dead_letters, TopicSpec::of_dead_letters).await?;
        }
        Ok(())
    }

    /// Waits until the consumer can use its inbox. A consumer that must end waits only for an unreachable database.
    pub(super) async fn await_inbox(&self, mode: ConsumeMode) -> Result<(), Error> {
        while let Some(problem) = retry(|| self.inbox_problem()).await {
            if mode == ConsumeMode::UntilIdle {
                return Err(problem);
            }
            tracing::warn!("not consuming yet: {problem}");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Holds no key if the role may not. A redrive then refuses to reorder the key, so the consumer can go on.
    pub(super) async fn drop_denied_holds(&mut self) {
        if self.options.dead_letter_aggregates_wait && retry(|| is_denied_holds(&self.db)).await {
            tracing::warn!(
                "a dead letter will not hold its key's later events; grant this role SELECT, INSERT, UPDATE and \
                 DELETE on dead_letter_waits, and restart"
            );
            self.options.dead_letter_aggregates_wait = false;
        }
    }

    async fn inbox_problem(&self) -> Result<Option<Error>, DbErr> {
        if let Some(problem) = Schema::read_on_pool(&self.db).await?.problem() {
            return Ok(Some(Error::UnusableInbox(problem)));
        }
        if !can_store_offsets(&self.db).await? {
            return Ok(Some(Error::UnusableInbox(NO_OFFSETS)));
        }
        Ok(stop_reason_on_pool(&self.db, self.name).await?.map(Error::Stopped))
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
