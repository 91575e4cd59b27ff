//! Samples the outboxes and the consumers for as long as the console runs. All pages show the latest sample.
//!
//! A value that could not be read, or that is out of date, is reported as a problem. It never appears as zero.

mod checkers;
mod renewals;
mod sampled;
mod scrape;

use std::{convert::Infallible, sync::Arc, time::Duration};

use operations::{
    status::{ConsumerReader, Consumers, Finding, Judge, Outbox, OutboxReader},
    timed::ReadError,
};
use tokio::sync::watch;

use self::{sampled::Sampled, scrape::Scraper};
use crate::options::Options;

pub(crate) use sampled::{INTERVAL, MAX_INTERVAL, pause_after};

/// Each outbox adds this much to the longest pause, so 500 outboxes are sampled at least once a minute.
const INTERVAL_PER_OUTBOX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) outboxes: Sampled<Vec<Outbox>>,
    pub(crate) consumers: Sampled<Consumers>,
}

/// The latest sample of the outboxes and of the consumers. A sample that is missing is empty.
pub(crate) struct Samples {
    pub(crate) outboxes: Arc<Vec<Outbox>>,
    pub(crate) consumers: Arc<Consumers>,
    /// Why a sample is missing.
    pub(crate) problems: Vec<ReadError>,
}

impl Monitor {
    pub(crate) async fn run(&self, options: &Options) -> Infallible {
        let outboxes = async {
            let mut reader = OutboxReader::default();
            loop {
                let databases = options.databases();
                let longest = MAX_INTERVAL + INTERVAL_PER_OUTBOX * databases.all().len().min(500) as u32;
                self.outboxes.sample(reader.read(databases.all()), longest).await;
            }
        };
        let renewal_problems = watch::Sender::new(Vec::<ReadError>::new());
        let consumers = async {
            let mut reader = ConsumerReader::new(&options.kafka, &options.advisor);
            let mut scraper = Scraper::new(&options.metrics);
            loop {
                let outboxes = self.outboxes.latest().unwrap_or_default();
                let databases = options.databases();
                let read = async {
                    let mut found = reader.read(&databases, &outboxes).await;
                    scraper.add_counts(&mut found).await;
                    found.problems.extend_from_slice(&renewal_problems.borrow());
                    found
                };
                self.consumers.sample(read, MAX_INTERVAL).await;
            }
        };
        tokio::select! {
            never = outboxes => never,
            never = consumers => never,
            never = checkers::run(&self.consumers, &options.kafka) => never,
            never = renewals::run(&self.consumers, &options.kafka, &renewal_problems) => never,
        }
    }

    pub(crate) async fn samples(&self) -> Samples {
        let (outboxes, consumers) = tokio::join!(self.outboxes.get(), self.consumers.get());
        let problems =
            [outboxes.as_ref().err(), consumers.as_ref().err()].into_iter().flatten().cloned().collect();
        Samples { outboxes: outboxes.unwrap_or_default(), consumers: consumers.unwrap_or_default(), problems }
    }

    /// Judges the latest samples.
    pub(crate) fn findings(&self, options: &Options) -> Vec<Finding> {
        let outboxes = self.outboxes.latest();
        let consumers = self.consumers.latest();
        let judge = Judge { advisor: &options.advisor, databases: &options.databases() };
        judge.samples(outboxes.as_deref().map(Vec::as_slice), consumers.as_deref())
    }
}
