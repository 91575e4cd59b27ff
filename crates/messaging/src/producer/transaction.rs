//! Kafka transactions, which make a batch visible atomically. Starting a transactional producer also fences the
//! previous producer with the same transactional id, so that the broker rejects the previous producer's writes.
//!
//! Clients cannot share a transaction, so a transactional producer never adds any.

use std::time::Duration;

use rdkafka::producer::{BaseProducer, Producer as _};

use crate::{Error, KafkaOptions, internal_topics::InternalTopic, login::Login};

use super::{ACK_POLL_INTERVAL, Acks, Producer, throttle::Throttle};

impl Producer {
    /// Like [`connect`](Self::connect), but creates a transactional producer. From then on, the broker rejects writes
    /// from the previous producer with the same `transactional_id`. If the previous producer left a transaction open,
    /// the broker commits or aborts it before this method returns. The broker aborts any transaction that stays open
    /// for longer than `transaction_timeout`.
    pub async fn connect_transactional(
        options: &KafkaOptions,
        client_id: &str,
        transactional_id: &str,
        (timeout, transaction_timeout): (Duration, Duration),
    ) -> Result<Self, Error> {
        Login::loaded(options).await?;
        let mut config = options.producer(client_id);
        let transaction_ms = transaction_timeout.as_millis().to_string();
        config
            .set("transactional.id", transactional_id)
            .set("transaction.timeout.ms", &transaction_ms)
            // librdkafka requires the message timeout not to exceed the transaction timeout. The message timeout should
            // never be reached, because the caller passes a shorter deadline to `send`.
            .set("message.timeout.ms", &transaction_ms);
        let mut producer = Self::create(options, config).await?;
        *producer.acks.throttle() = Throttle::for_transactions();
        let initialized = producer
            .blocking("failed to initialize transactions and fence the previous producer", move |client| {
                client.init_transactions(timeout)
            });
        let ready = match initialized.await {
            Ok(()) => producer.refresh_topics(timeout).await,
            Err(error) => {
                Err(InternalTopic::Transactions.replication_problem(options).await.unwrap_or(error))
            }
        };
        producer.retire_on_error(ready).await
    }

    /// Begins a transaction. Its records become visible only when it is [committed](Self::commit).
    ///
    /// # Errors
    /// Returns an error if the transaction cannot be started. The caller must then call [`Self::retire`].
    pub async fn begin(&self) -> Result<(), Error> {
        self.blocking("failed to begin a transaction", |client| client.begin_transaction()).await
    }

    /// Commits the transaction.
    ///
    /// # Errors
    /// Returns an error if the commit fails or times out. The caller must then call [`Self::retire`]. The transaction
    /// may still have committed. Its outcome becomes final when a new producer connects with the same transactional id.
    pub async fn commit(&self, timeout: Duration) -> Result<(), Error> {
        let timeout = timeout + self.acks.throttle().extra_time();
        self.blocking("failed to commit a transaction", move |client| client.commit_transaction(timeout))
            .await
    }

    /// Aborts the transaction, so that its records never become visible.
    ///
    /// # Errors
    /// Returns an error if the abort fails or times out. The caller must then call [`Self::retire`].
    pub async fn abort(&self, timeout: Duration) -> Result<(), Error> {
        let timeout = timeout + self.acks.throttle().extra_time();
        self.blocking("failed to abort a transaction", move |client| client.abort_transaction(timeout)).await
    }

    /// Runs a blocking librdkafka call on another thread. Polls the client's events meanwhile, because some calls
    /// return only after all delivery reports have been handled.
    async fn blocking(
        &self,
        context: &'static str,
        call: impl FnOnce(&BaseProducer<Acks>) -> Result<(), rdkafka::error::KafkaError> + Send + 'static,
    ) -> Result<(), Error> {
        let client = self.first.handle.clone();
        let mut call = tokio::task::spawn_blocking(move || call(&client));
        loop {
            tokio::select! {
                result = &mut call => return result?.map_err(Error::kafka(context)),
                () = tokio::time::sleep(ACK_POLL_INTERVAL) => self.first.poll_events(),
            }
        }
    }
}
