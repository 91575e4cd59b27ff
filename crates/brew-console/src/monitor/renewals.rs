//! Renews the dead letters of each topic in which the samples have found records.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use messaging::KafkaOptions;
use operations::{
    dead_letters::{Renewer, Subscription},
    status::Consumers,
    timed::{self, ReadError},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::sampled::{INTERVAL, Sampled};

/// An operator can shorten a topic's retention at any time.
const MAX_PAUSE: Duration = Duration::from_mins(10);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Topic {
    renewer: Renewer,
    next_check: Option<Instant>,
    problem: Option<ReadError>,
}

/// Keeps `problems` up to date with the renewals that fail.
pub(super) async fn run(
    consumers: &Sampled<Consumers>,
    kafka: &KafkaOptions,
    problems: &watch::Sender<Vec<ReadError>>,
) -> Infallible {
    // The key is a dead letter topic and the name of its consumer's database.
    let mut topics = BTreeMap::<(String, String), Topic>::new();
    loop {
        let sample = consumers.latest().unwrap_or_default();
        let mut previous = std::mem::take(&mut topics);
        for subscription in &sample.renewable {
            let key = (subscription.dead_letter_topic(), subscription.database.name.clone());
            let mut topic = previous.remove(&key).unwrap_or_default();
            if topic.next_check.is_none_or(|due| due <= Instant::now()) {
                let renewed = renew(&mut topic.renewer, subscription, kafka).await;
                let pause = renewed.as_ref().map_or(RETRY_PAUSE, |pause| MAX_PAUSE.min(*pause));
                topic.next_check = Some(Instant::now() + pause);
                topic.problem = renewed.err();
            }
            topics.insert(key, topic);
        }

        problems.send_replace(topics.values().filter_map(|topic| topic.problem.clone()).collect());
        sleep(INTERVAL).await;
    }
}

async fn renew(
    renewer: &mut Renewer,
    subscription: &Subscription,
    kafka: &KafkaOptions,
) -> Result<Duration, ReadError> {
    timed::within(TIMEOUT, Box::pin(renewer.renew(subscription, kafka))).await.map_err(|error| {
        let (topic, cause) = (subscription.dead_letter_topic(), telemetry::chain(&error));
        let message = format!("Cannot keep the dead letters of {topic} from expiring: {cause}");
        tracing::warn!("{message}");
        ReadError(message)
    })
}
