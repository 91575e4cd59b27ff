//! The options that select dead letter topics.

use anyhow::bail;
use clap::Args;
use operations::dead_letters::{self, Discovery, Filter, Queue};
use telemetry::output::{note, printable};

use crate::selection::{Selector, Subject, with_added_services};

/// Selects dead letter topics.
#[derive(Args)]
pub(crate) struct QueueSelector {
    #[command(flatten)]
    pub(super) databases: Selector,
    /// Select only this consumer, for example inventory-service.
    #[arg(long)]
    of: Option<String>,
    /// Select only this dead letter topic, for example brew.orders.v1.inventory-service.dlq.
    #[arg(long)]
    pub(super) topic: Option<String>,
}

impl QueueSelector {
    /// Reads the selected dead letter topics. Skips the records that an operator has redriven or discarded.
    pub(super) async fn open(&self) -> anyhow::Result<Vec<Queue>> {
        let databases = with_added_services(self.databases.databases(Subject::DeadLetters).await?)?;
        let kafka = self.databases.target.kafka_for(&databases)?;
        let topics = dead_letters::topics(&kafka).await?;
        let filter = Filter { consumer: self.of.as_deref(), topic: self.topic.as_deref() };
        let mut subscriptions = dead_letters::subscriptions(&databases, &topics, filter).await?;
        // A consumer that has applied no event yet is known only from its dead letters. If the inbox has other
        // consumers, the database may be the wrong one, so --of is required.
        if let (true, None, Some(topic)) = (subscriptions.is_empty(), filter.consumer, filter.topic)
            && topics.iter().any(|known| known == topic)
            && dead_letters::discover(&databases, &topics).await.inboxes.is_empty()
        {
            let Some(owner) = dead_letters::owner(&kafka, topic).await? else {
                note(format_args!(
                    "no record of {topic} names its consumer; if it has dead letters, pass --of"
                ));
                return Ok(Vec::new());
            };
            let filter = Filter { consumer: Some(&owner), ..filter };
            subscriptions = dead_letters::subscriptions(&databases, &topics, filter).await?;
        }
        let mut queues = Vec::new();
        for subscription in subscriptions {
            if !databases.is_built_in(&subscription.database) {
                dead_letters::refuse_foreign_inbox(&subscription, &kafka).await?;
            }
            let queue = Queue::open(&subscription, &kafka).await?;
            if queue.ignored_records > 0 {
                note(format_args!(
                    "warning: ignored {} record(s) of {} without Brew's four dead-letter headers",
                    queue.ignored_records, queue.topic
                ));
            }
            queues.push(queue);
        }
        if queues.is_empty() {
            // A dead letter topic is optional, so it is not an error if a selected consumer has none.
            let Discovery { inboxes: mut known, errors, .. } =
                dead_letters::discover(&databases, &topics).await;
            if let Some(error) = errors.into_iter().next() {
                return Err(error.into());
            }
            known
                .retain(|(_, name)| self.topic.is_none() && self.of.as_ref().is_none_or(|only| only == name));
            for (_, name) in &known {
                note(printable(&format!("{name} has an inbox, but no dead letter topic")));
            }
            if !known.is_empty() {
                return Ok(queues);
            }
            let names: Vec<&str> = databases.all().iter().map(|database| database.name.as_str()).collect();
            bail!(
                "no dead letter topic matches a consumer with an inbox in {}; pass the consumer's database with \
                 --url, and check --of and --topic; the topics are {}",
                names.join(", "),
                topics.join(", ")
            );
        }
        Ok(queues)
    }
}
