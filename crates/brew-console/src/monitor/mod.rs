//! Samples the outboxes and the consumers for as long as the console runs. All pages show the latest sample.
//!
//! A value that could not be read, or that is out of date, is reported as a problem. It never appears as zero.

mod checkers;
mod consumers;
mod dead_letters;
mod findings;
mod group;
mod history;
mod kind;
mod lag;
mod losses;
mod newcomers;
mod once;
mod outboxes;
mod renewals;
mod sampled;
mod scrape;
mod shop;

use std::{convert::Infallible, sync::Arc, time::Duration};

use operations::{Databases, internal::Advisor};
use tokio::{sync::watch, time::Instant};

use crate::{options::Options, problem::Problem};
pub(crate) use consumers::Consumers;
pub(crate) use dead_letters::{FailureList, MAX_FAILURES};
pub use findings::{Finding, Level};
pub(crate) use group::Consumer;
pub(crate) use history::History;
pub(crate) use kind::Kind;
pub use once::{Report, check_once};
pub(crate) use outboxes::{Backlog, Outbox, State};
use sampled::Sampled;

/// The shortest pause between two samples, and between two updates of a live page.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause with a few outboxes.
pub(crate) const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// Each outbox adds this much to the longest pause, so 500 outboxes are sampled at least once a minute.
const INTERVAL_PER_OUTBOX: Duration = Duration::from_millis(100);
/// A pause is this many times as long as the read before it.
const PAUSE_FACTOR: u32 = 25;

/// The pause after a read that started at `began`. A slower read gets a longer pause, so that the console adds little
/// load to a busy server.
pub(crate) fn pause_after(began: Instant, longest: Duration) -> Duration {
    (began.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, longest)
}

pub(crate) struct Monitor {
    databases: watch::Receiver<Arc<Databases>>,
    pub(crate) advisor: Advisor,
    pub(crate) outboxes: Sampled<Vec<Outbox>>,
    pub(crate) consumers: Sampled<Consumers>,
}

/// The latest sample of the outboxes and of the consumers. A sample that is missing is empty.
pub(crate) struct Samples {
    pub(crate) outboxes: Arc<Vec<Outbox>>,
    pub(crate) consumers: Arc<Consumers>,
    /// Why a sample is missing.
    pub(crate) problems: Vec<Problem>,
}

impl Monitor {
    pub(crate) fn new(databases: watch::Receiver<Arc<Databases>>, advisor: Advisor) -> Self {
        Self { databases, advisor, outboxes: Sampled::default(), consumers: Sampled::default() }
    }

    pub(crate) fn databases(&self) -> Arc<Databases> {
        Arc::clone(&self.databases.borrow())
    }

    pub(crate) async fn run(&self, options: &Options) -> Infallible {
        let outboxes = async {
            let mut reader = outboxes::Reader::default();
            loop {
                let databases = self.databases();
                let longest = MAX_INTERVAL + INTERVAL_PER_OUTBOX * databases.all().len().min(500) as u32;
                self.outboxes.sample(reader.read(databases.all()), longest).await;
            }
        };
        let renewal_problems = watch::Sender::new(Vec::<Problem>::new());
        let consumers = async {
            let mut reader = consumers::Reader::new(&options.kafka, &options.metrics, &self.advisor);
            loop {
                let outboxes = self.outboxes.latest().unwrap_or_default();
                let databases = self.databases();
                let read = async {
                    let mut found = reader.read(&databases, &outboxes).await;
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
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let outboxes = self.outboxes.latest();
        let consumers = self.consumers.latest();
        let judge = findings::Judge { advisor: &self.advisor, databases: &self.databases() };
        judge.samples(outboxes.as_deref().map(Vec::as_slice), consumers.as_deref())
    }
}
