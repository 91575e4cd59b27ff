//! Runs one checker for each watched consumer that the samples have found.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use messaging::KafkaOptions;
use operations::{status::Consumers, watch::run_checker};
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::sampled::{INTERVAL, Sampled};

/// Each comparison has its own Kafka client, and can take about 20 MB.
const MAX_COMPARISONS: usize = 3;

pub(super) async fn run(consumers: &Sampled<Consumers>, kafka: &KafkaOptions) -> Infallible {
    let comparisons = Arc::new(Semaphore::new(MAX_COMPARISONS));
    let mut running = BTreeMap::<String, AbortOnDropHandle<Infallible>>::new();
    loop {
        // A failed sample does not show that a watch has ended. A restarted checker would lose a whole delay.
        if let Ok(sample) = consumers.latest()
            && (sample.problems.is_empty() || !sample.all.is_empty())
        {
            // A checker ends only by a panic.
            running.retain(|name, task| sample.watched.contains_key(name) && !task.is_finished());
            for (name, database) in &sample.watched {
                running.entry(name.clone()).or_insert_with(|| {
                    let checker =
                        run_checker(database.clone(), kafka.clone(), name.clone(), Arc::clone(&comparisons));
                    AbortOnDropHandle::new(tokio::spawn(checker))
                });
            }
        }
        sleep(INTERVAL).await;
    }
}
