//! The stream's Kafka producer. It tries each event once, and leaves retries and parking to the spill's publish loop.

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use messaging::producer::{Avoided, Producer, RefusedReason};
use outbox::{connector::Leader, kafka::Stamp};
use tokio::time::Instant;

use super::event::Event;
use crate::{
    Report, Setup, TurnError,
    metrics::{self, BatchMetrics},
    publish::{refresh_unknown_topics, report_acks},
    routing::{Routes, distinct},
};

pub(super) struct Sender<'a> {
    setup: &'a Setup,
    producer: Option<Producer>,
    /// Kafka partitions that refused writes. They are kept here so that a replacement producer avoids them too.
    avoided: Avoided,
    topics_refreshed_at: Instant,
    /// Events spill until this time, so that failing connection attempts do not hold up the slot.
    next_connect_at: Instant,
    /// Whether the last batch ran out of time before all its events were sent.
    was_cut_short: bool,
    metrics: BatchMetrics,
    report: Report,
}

impl<'a> Sender<'a> {
    pub(super) fn new(setup: &'a Setup) -> Self {
        Self {
            setup,
            producer: None,
            avoided: Avoided::default(),
            topics_refreshed_at: Instant::now(),
            next_connect_at: Instant::now(),
            was_cut_short: false,
            metrics: BatchMetrics::new(setup),
            report: Report::default(),
        }
    }

    /// Sends the events that are mapped, and whose aggregates are not `blocked`. Returns for each event whether Kafka
    /// has acknowledged it. `stamp` must have been read after the events.
    pub(super) async fn send(
        &mut self,
        events: &[Event],
        mut blocked: HashSet<String>,
        stamp: &Stamp,
        leader: &Leader,
    ) -> Result<Vec<bool>, outbox::Error> {
        let mut is_acked = vec![false; events.len()];
        let mut positions = Vec::with_capacity(events.len());
        let mut records = Vec::with_capacity(events.len());
        for (position, event) in events.iter().enumerate() {
            match &event.record {
                Ok(record) if !blocked.contains(&event.aggregate_id) => {
                    positions.push(position);
                    records.push(record.for_producer(&event.id));
                }
                _ => drop(blocked.insert(event.aggregate_id.clone())),
            }
        }
        if records.is_empty() {
            return Ok(is_acked);
        }
        let Some(mut producer) = self.take_producer().await else { return Ok(is_acked) };
        let topics = distinct(records.iter().map(|record| record.topic));
        let routes = match Routes::find(self.setup, stamp, &mut producer, topics).await {
            Ok(routes) => routes,
            Err(error) => {
                self.pause_after(&error);
                producer.retire().await;
                return Ok(is_acked);
            }
        };

        let options = &self.setup.options;
        let started = SystemTime::now();
        let deadline = Instant::now() + Duration::from_millis(options.send_deadline_ms);
        let outcome = routes.send_streamed(&mut producer, records, deadline, leader.stamp()).await?;
        let rows: Vec<_> = positions.iter().map(|position| events[*position].as_row()).collect();
        let acked = report_acks(self.setup, &producer, &rows, &outcome);
        acked.iter().for_each(|sent| is_acked[positions[*sent]] = true);
        self.metrics.sent(&rows, &outcome, started);
        self.metrics.published(acked.len());
        self.report.published += acked.len();
        self.was_cut_short = outcome.refused.iter().any(|(_, reason)| *reason == RefusedReason::QueueFull);

        if let Some(failure) = outcome.failure {
            self.failed(&TurnError::Send { acknowledged: acked.len(), failure });
            self.avoided = producer.avoided();
            self.producer = producer.recover(options.connect_timeout()).await;
        } else {
            let timeout = options.connect_timeout();
            refresh_unknown_topics(&mut producer, &outcome, &mut self.topics_refreshed_at, timeout).await;
            self.producer = Some(producer);
        }
        Ok(is_acked)
    }

    /// Whether Kafka accepts events, but throttles them or takes too long for a whole batch.
    pub(super) fn is_slow(&self) -> bool {
        self.producer.as_ref().is_some_and(|producer| self.was_cut_short || producer.is_throttled())
    }

    async fn take_producer(&mut self) -> Option<Producer> {
        if self.producer.is_some() || Instant::now() < self.next_connect_at {
            return self.producer.take();
        }

        let Setup { kafka, options, .. } = self.setup;
        let connected = Producer::connect(kafka, &self.setup.client_id(), options.connect_timeout()).await;
        let mut producer = connected.map_err(|error| self.pause_after(&error.into())).ok()?;
        producer.avoid(self.avoided.clone());
        Some(producer)
    }

    fn pause_after(&mut self, error: &TurnError) {
        self.failed(error);
        self.next_connect_at = Instant::now() + self.setup.options.connect_timeout();
    }

    fn failed(&mut self, error: &TurnError) {
        self.report.failed_turns += 1;
        metrics::failed(&self.setup.source.name, error);
        self.setup.log.failed(
            "failed to send; spilling the events to the outbox",
            &telemetry::chain(error),
            None,
        );
    }

    pub(super) async fn close(self) -> Report {
        if let Some(producer) = self.producer {
            producer.retire().await;
        }
        self.report
    }
}
