//! The receiver's calls to the handler, the database and Kafka. Each returns a [`Done`] for the main loop.

use std::{
    collections::BTreeMap,
    sync::LazyLock,
    time::{Duration, Instant},
};

use futures::future::join_all;
use inbox::reasons::reason_ending;
use messaging::{
    dead_letter::DeadLetters,
    group::Group,
    processing::{count_retry, start_span, trace_id_of},
    producer::Ack,
};
use opentelemetry::{KeyValue, metrics::Histogram};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use telemetry::{Reason, Repeats, catalogue, metrics, spans};
use tokio::{sync::Mutex, time::timeout};

use crate::{
    batch::Batch,
    delivery_line,
    endpoint::Endpoint,
    event::{Event, envelope},
    protocol::{batch, single},
    rules::{
        DeadLetter, Request,
        position::Survey,
        retry::{Answer, Failure, Outcome},
    },
    settings::Settings,
    store::{self, Finished, Job, Store},
};

static REQUESTS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::CONSUMER_BATCH));

pub(crate) enum Done {
    Answered(Request, Answer),
    Database(Result<Finished, store::Error>),
    DeadLettered(Vec<DeadLetter>, Vec<Option<Ack>>),
    Surveyed(Survey),
}

pub(crate) struct Clients {
    pub(crate) settings: &'static Settings,
    endpoint: Endpoint,
    store: Mutex<Option<Store>>,
    dead_letters: Mutex<DeadLetters>,
    group: Group,
    failures: Repeats,
}

impl Clients {
    pub(crate) fn new(settings: &'static Settings) -> anyhow::Result<Self> {
        Ok(Self {
            settings,
            endpoint: Endpoint::new(&settings.handler)?,
            store: Mutex::default(),
            dead_letters: DeadLetters::new(&settings.kafka, &settings.consumer).into(),
            group: Group::new(&settings.kafka, &settings.consumer)?,
            failures: Repeats::default(),
        })
    }

    pub(crate) async fn post(&self, request: Request, batch: Batch) -> Done {
        let consumer = self.settings.consumer.as_str();
        let event = &request.tickets[0].event;
        let answer =
            if batch.body.is_empty() { self.post_event(event).await } else { self.post_batch(batch).await };
        REQUESTS.record(answer.took.as_secs_f64(), &[KeyValue::new("group", consumer)]);
        if self.settings.print_deliveries {
            delivery_line::print(self.settings, &request, &answer);
        }

        let events = request.tickets.len();
        if events > 1 && answer.outcome != Outcome::Success {
            if let Some(times) = self.failures.count("batch") {
                tracing::warn!(
                    events,
                    trace_id = trace_id_of(&event.record),
                    why = %answer.reason,
                    times,
                    "failed to deliver a batch; retrying its events"
                );
            }
        } else if let Some(failure) = answer.outcome.failure() {
            self.report_failure(event, failure, &answer.reason);
        }
        Done::Answered(request, answer)
    }

    fn report_failure(&self, event: &Event, failure: Failure, why: &Reason) {
        let place = event.record.place();
        let event_id = event.id.map(tracing::field::display);
        let trace_id = trace_id_of(&event.record);
        if failure == Failure::Rejected {
            tracing::warn!(
                %place, event_id, trace_id, key = event.key, %why,
                "an event was rejected; its dead letter has the full answer"
            );
            return;
        }

        count_retry(&self.settings.consumer, failure.label());
        if let Some(times) = self.failures.count(failure.label()) {
            tracing::warn!(
                %place, event_id, trace_id, key = event.key, %why, times,
                "failed to deliver an event; retrying"
            );
        }
    }

    async fn post_batch(&self, batch: Batch) -> Answer {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(batch::CONTENT_TYPE))]);
        let answer = self.endpoint.post(headers, batch.body).await;
        if answer.outcome != Outcome::Success {
            batch.spans.iter().for_each(|span| spans::failed(span, "handler"));
        }
        answer
    }

    async fn post_event(&self, Event { record, .. }: &Event) -> Answer {
        let mut envelope = match envelope(record, &self.settings.id_header) {
            Ok(envelope) => envelope,
            Err(error) => {
                return Answer {
                    outcome: Outcome::Rejected,
                    reason: Reason::plain(error),
                    took: Duration::ZERO,
                };
            }
        };

        let span =
            spans::enabled().then(|| start_span(&self.settings.consumer, &mut envelope, &record.place()));
        let answer = self.endpoint.post(single::headers(record, &envelope), record.payload.clone()).await;
        if let Some(span) = span.filter(|_| answer.outcome != Outcome::Success) {
            spans::failed(&span, "handler");
        }
        answer
    }

    pub(crate) async fn run_job(&self, job: Job) -> Done {
        let run = async {
            let mut idle = self.store.lock().await;
            let mut store = match idle.take() {
                Some(store) => store,
                None => Box::pin(Store::open(self.settings)).await?,
            };
            let finished = store.run(job).await?;
            *idle = Some(store);
            Ok(finished)
        };
        Done::Database(timeout(store::TIMEOUT, run).await.unwrap_or_else(|elapsed| Err(elapsed.into())))
    }

    pub(crate) async fn write_dead_letters(&self, letters: Vec<DeadLetter>) -> Done {
        let mut records = Vec::new();
        for DeadLetter { ticket, reason } in &letters {
            // A discard stores the event's id, and `brewctl` does not know `id_header`.
            let ending = reason_ending(ticket.event.id);
            records.push((&ticket.event.record, format!("{reason}{ending}")));
        }

        let acks = self.dead_letters.lock().await.write_once(&mut records).await;
        Done::DeadLettered(letters, acks)
    }

    /// A lookup by time reads log segments, so only a survey for a new partition runs one.
    pub(crate) async fn survey(&self, started_at: Instant, has_new_partition: bool) -> Done {
        let time = self.settings.start_from.filter(|_| has_new_partition);
        let topics = &self.settings.topics;

        let mut logs = BTreeMap::new();
        for result in join_all(topics.iter().map(|topic| self.group.survey(topic, time))).await {
            match result.map_err(|error| telemetry::chain(&error)) {
                Ok(found) => logs.extend(found),
                Err(error) if self.failures.count(&error).is_some() => {
                    tracing::warn!(error, "failed to survey a topic")
                }
                Err(_) => {}
            }
        }
        Done::Surveyed(Survey { started_at, logs })
    }
}
