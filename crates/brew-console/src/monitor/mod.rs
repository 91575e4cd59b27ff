//! Samples the outboxes and the consumers for as long as the console runs. All pages show the latest sample.
//!
//! A value that could not be read, or that is out of date, is reported as a problem. It never appears as zero.

mod consumers;
mod dead_letters;
mod group;
mod history;
mod losses;
mod newcomers;
mod outboxes;
mod sampled;
mod scrape;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use operations::Databases;
use tokio::{sync::watch, time::Instant};

use crate::{options::Options, problem::Problem};
pub(crate) use consumers::Consumers;
pub(crate) use dead_letters::{FailureList, MAX_FAILURES};
pub(crate) use history::History;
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

/// Something that needs an operator's attention.
pub(crate) struct Concern {
    pub(crate) text: String,
    /// The page that has the details.
    pub(crate) path: &'static str,
}

impl Monitor {
    pub(crate) fn new(databases: watch::Receiver<Arc<Databases>>) -> Self {
        Self { databases, outboxes: Sampled::default(), consumers: Sampled::default() }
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
        let consumers = async {
            let mut reader = consumers::Reader::default();
            loop {
                let outboxes = self.outboxes.latest().unwrap_or_default();
                self.consumers.sample(reader.read(options, &self.databases(), &outboxes), MAX_INTERVAL).await;
            }
        };
        tokio::select! {
            never = outboxes => never,
            never = consumers => never,
        }
    }

    pub(crate) async fn samples(&self) -> Samples {
        let (outboxes, consumers) = tokio::join!(self.outboxes.get(), self.consumers.get());
        let problems =
            [outboxes.as_ref().err(), consumers.as_ref().err()].into_iter().flatten().cloned().collect();
        Samples { outboxes: outboxes.unwrap_or_default(), consumers: consumers.unwrap_or_default(), problems }
    }

    /// Summarizes the latest samples. The result is empty only if everything was read and is healthy.
    pub(crate) fn concerns(&self) -> Vec<Concern> {
        let mut concerns = Vec::new();
        let mut add = |path, text| concerns.push(Concern { text, path });
        let (mut rows, mut letters) = (0, 0);
        match self.outboxes.latest() {
            Ok(outboxes) => {
                let mut by_state = BTreeMap::<State, Vec<&str>>::new();
                for outbox in outboxes.iter() {
                    rows += outbox.failed_rows();
                    by_state.entry(outbox.state()).or_default().push(&outbox.name);
                }
                by_state.retain(|state, _| !state.is_healthy() && *state != State::FailedRows);
                for (state, names) in by_state {
                    let subject = if let [name] = names[..] {
                        name.to_owned()
                    } else {
                        format!("{} outboxes", names.len())
                    };
                    let path = match state {
                        State::BrokenBridge | State::StoppedStream | State::Drift => "/health",
                        State::OverdueTimers => "/timers",
                        _ => "/",
                    };
                    add(path, format!("{subject}: {}", state.label()));
                }
            }
            Err(_) => add("/", "outboxes not checked".to_owned()),
        }
        match self.consumers.latest() {
            Ok(consumers) => {
                if !consumers.problems.is_empty() {
                    add("/", "consumers not fully checked".to_owned());
                }
                for consumer in consumers.all.iter().filter(|consumer| consumer.is_stopped) {
                    add("/", format!("{}: not consuming", consumer.name));
                }
                for consumer in consumers.all.iter().filter(|consumer| consumer.missing > 0) {
                    add("/", format!("{}: events missing from its inbox", consumer.name));
                }
                for consumer in &consumers.all {
                    for warning in consumer.warnings() {
                        add("/failures", format!("{}: {warning}", consumer.name));
                    }
                }
                for name in consumers.newcomers.keys() {
                    add("/", format!("{name}: new dead letters"));
                }
                letters = consumers.dead_letters.iter().map(|list| list.total).sum();
                letters -= consumers.all.iter().map(group::Consumer::duplicate_dead_letters).sum::<usize>();
            }
            Err(_) => add("/", "consumers not checked".to_owned()),
        }
        for (count, noun) in [(rows, "failed row"), (letters, "dead letter")] {
            if count > 0 {
                add("/failures", format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
            }
        }
        concerns
    }
}
