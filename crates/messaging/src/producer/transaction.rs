//! A producer whose batches become visible whole or not at all, and that fences whoever had its id before.

use std::time::Duration;

use rdkafka::producer::{BaseProducer, Producer as _};

use crate::{Error, KafkaOptions};

use super::{ACK_POLL_INTERVAL, Acks, Producer};

impl Producer {
    /// As [`connect`](Self::connect), for one `transactional_id`: whoever had the id before can write no more, and
    /// what that one had begun is decided when this returns. A transaction that is open for longer than
    /// `longest` is ended by the broker.
    ///
    /// # Errors
    /// The broker is away, refuses, or has not decided within `timeout`.
    pub async fn connect_transactional(
        options: &KafkaOptions,
        client_id: &str,
        transactional_id: &str,
        (timeout, longest): (Duration, Duration),
    ) -> Result<Self, Error> {
        let mut config = options.producer(client_id);
        let longest_ms = longest.as_millis().to_string();
        config
            .set("transactional.id", transactional_id)
            .set("transaction.timeout.ms", &longest_ms)
            // The client wants no more than the above; the deadline of a batch is shorter.
            .set("message.timeout.ms", &longest_ms);
        let mut producer = Self::create(options, &config)?;
        let begun = producer
            .blocking("failed to initialize transactions and fence the previous producer", move |client| {
                client.init_transactions(timeout)
            });
        let ready = match begun.await {
            Ok(()) => producer.refresh_topics(timeout).await,
            Err(error) => Err(error),
        };
        producer.if_ready(ready).await
    }

    /// Begins a transaction: what is sent from now on is seen when it is [committed](Self::commit), or never.
    ///
    /// # Errors
    /// This producer must be retired.
    pub async fn begin(&self) -> Result<(), Error> {
        self.blocking("failed to begin a transaction", |client| client.begin_transaction()).await
    }

    /// Commits. After an error the batch is visible or will never be; the next producer of the id knows.
    ///
    /// # Errors
    /// This producer must be retired.
    pub async fn commit(&self, timeout: Duration) -> Result<(), Error> {
        self.blocking("failed to commit a transaction", move |client| client.commit_transaction(timeout))
            .await
    }

    /// Aborts: nothing of the transaction is ever visible.
    ///
    /// # Errors
    /// This producer must be retired.
    pub async fn abort(&self, timeout: Duration) -> Result<(), Error> {
        self.blocking("failed to abort a transaction", move |client| client.abort_transaction(timeout)).await
    }

    /// These calls of the client block, some until all that it has to report is taken in.
    async fn blocking(
        &self,
        context: &'static str,
        call: impl FnOnce(&BaseProducer<Acks>) -> Result<(), rdkafka::error::KafkaError> + Send + 'static,
    ) -> Result<(), Error> {
        let client = self.client.clone();
        let mut call = tokio::task::spawn_blocking(move || call(&client));
        loop {
            tokio::select! {
                called = &mut call => return called?.map_err(Error::kafka(context)),
                () = tokio::time::sleep(ACK_POLL_INTERVAL) => self.tend(),
            }
        }
    }
}
