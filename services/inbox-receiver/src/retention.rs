//! Finds the topics whose records the consumer's ids must outlive. Another receiver can read other topics under the
//! same name.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use inbox::{Session, status::consumer_status};
use messaging::group::Group;
use secrecy::ExposeSecret;
use tokio::time::timeout;

use crate::{settings::Settings, store};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Database(#[from] store::Error),
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
}

/// Returns the retention of each topic. Omits a deleted topic, and fails if an ACL hides a topic.
pub(crate) async fn of_all_topics(settings: &Settings) -> Result<BTreeMap<String, Option<u64>>, Error> {
    let registered = registered_topics(settings).await?;
    let existing = Group::new(&settings.kafka, &settings.consumer)?.ends(&registered).await?;

    let topics: BTreeSet<String> =
        existing.iter().map(|(topic, ..)| topic.to_owned()).chain(settings.topics.clone()).collect();
    Ok(messaging::admin::retentions(&settings.kafka, &Vec::from_iter(topics), TIMEOUT).await?)
}

async fn registered_topics(settings: &Settings) -> Result<Vec<String>, store::Error> {
    let client = outbox::connection::connect_for_command(settings.database.url.expose_secret()).await?;
    Ok(timeout(store::TIMEOUT, consumer_status(Session::new(&client, &settings.consumer))).await??.topics)
}
