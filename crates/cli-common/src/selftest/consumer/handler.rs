//! Posts the self-test's events to an HTTP handler. Unlike inbox-receiver, it posts every duplicate.

use std::{collections::VecDeque, time::Duration};

use anyhow::{Context, anyhow};
use base64::{Engine, engine::general_purpose::STANDARD};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url, redirect::Policy};
use serde::de::IgnoredAny;
use serde_json::json;
use telemetry::internal::{excerpt, read_limited};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    STEP_TIMEOUT,
    records::{Event, KEY, event_type},
};
use crate::output::{note, printable};

const RETRY_WAIT: Duration = Duration::from_millis(200);
/// A framework can refuse a few requests while it starts.
const MAX_REFUSALS: u32 = 25;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Some frameworks commit after they have responded. The receiver allows less time than this.
const COMMIT_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Handler {
    client: Client,
    url: Url,
    token: String,
    payload: String,
    takes_batches: bool,
    /// The events of each pending request.
    queue: watch::Sender<VecDeque<Vec<Event>>>,
    /// The status with which the handler answered the unreadable event.
    unreadable_status: watch::Sender<u16>,
    last_answer: watch::Sender<Option<Answered>>,
}

#[derive(Clone, Copy)]
struct Answered {
    status: StatusCode,
    at: Instant,
}

impl Handler {
    pub(super) fn new(url: &str, token: &str, payload: &str, takes_batches: bool) -> anyhow::Result<Self> {
        Ok(Self {
            client: telemetry::proxy::client_for(url).redirect(Policy::none()).timeout(TIMEOUT).build()?,
            url: url.parse().context("--handler must be a URL")?,
            token: token.to_owned(),
            payload: payload.to_owned(),
            takes_batches,
            queue: watch::Sender::default(),
            unreadable_status: watch::Sender::default(),
            last_answer: watch::Sender::default(),
        })
    }

    /// Queues one request for each event.
    pub(super) fn send(&self, events: &[&Event]) {
        self.queue.send_modify(|queue| queue.extend(events.iter().map(|&event| vec![event.clone()])));
    }

    /// Queues one request for all of `events`.
    pub(super) fn send_batch(&self, events: &[&Event]) {
        self.queue.send_modify(|queue| queue.push_back(events.iter().copied().cloned().collect()));
    }

    /// Returns the last status once every request is answered, and has had time to commit.
    pub(super) fn settled_status(&self) -> Option<StatusCode> {
        let answered = self.last_answer.borrow().filter(|_| self.queue.borrow().is_empty())?;
        (answered.at.elapsed() > COMMIT_WAIT).then_some(answered.status)
    }

    pub(super) fn describe_unreadable(&self) -> Result<String, String> {
        match *self.unreadable_status.borrow() {
            status @ (400 | 413 | 415 | 422) => Ok(format!("the answer {status} makes it a dead letter")),
            status => {
                Err(format!("answer 400 or 422 to an event that can never be applied, and not {status}"))
            }
        }
    }

    /// Posts the events in order. A request with only readable events is repeated until the handler succeeds.
    /// Returns only if the requests do not reach the handler's code.
    pub(super) async fn post_all(&self) -> anyhow::Error {
        let mut refusals = 0;
        let mut queue = self.queue.subscribe();
        let mut last_failure = String::new();
        loop {
            let next = queue.borrow_and_update().front().cloned();
            let Some(events) = next else {
                let _never_closed = queue.changed().await;
                continue;
            };
            let is_readable = events.iter().all(|event| event.is_readable);
            let response = self.request(&events).send().await;
            let failure = match response.as_ref().map(Response::status) {
                Ok(status) if status.is_success() || !is_readable => {
                    if !is_readable {
                        self.unreadable_status.send_replace(status.as_u16());
                    }
                    self.last_answer.send_replace(Some(Answered { status, at: Instant::now() }));
                    self.queue.send_modify(|queue| _ = queue.pop_front());
                    refusals = 0;
                    continue;
                }
                Ok(status) if matches!(status.as_u16(), 300..=399 | 401 | 403..=405) => {
                    refusals += 1;
                    if refusals == MAX_REFUSALS {
                        return anyhow!(
                            "the handler keeps answering {status}: check the path in --handler and \
                             BREW__HANDLER__TOKEN, and exempt the route from CSRF checks"
                        );
                    }
                    format!("the handler answered {status}")
                }
                Ok(status) => format!("the handler answered {status}"),
                Err(_) => "the handler does not answer".to_owned(),
            };
            if failure != last_failure {
                note(format_args!("{failure}; retrying for up to {STEP_TIMEOUT:?} ..."));
                if let Ok(response) = response {
                    self.show_body(response).await;
                }
                last_failure = failure;
            }
            sleep(RETRY_WAIT).await;
        }
    }

    async fn show_body(&self, mut response: Response) {
        let body = read_limited(&mut response).await;
        let body = excerpt(&body, &self.url, Some(&self.token));
        if !body.is_empty() {
            note(format_args!("  {}", printable(&body)));
        }
    }

    fn request(&self, events: &[Event]) -> RequestBuilder {
        let request = match events {
            [event] if !self.takes_batches => self.single_request(event),
            _ => self.batch_request(events),
        };
        request.bearer_auth(&self.token)
    }

    fn single_request(&self, event: &Event) -> RequestBuilder {
        self.client
            .post(self.url.clone())
            .header("ce-specversion", "1.0")
            .header("ce-id", event.id.to_string())
            .header("ce-source", event.source)
            .header("ce-type", event_type(&self.payload))
            .header("ce-subject", KEY)
            .header("content-type", events::header::JSON)
            .header("kafka-header-outbox-id", event.outbox_id)
            .body(event.payload(&self.payload))
    }

    fn batch_request(&self, events: &[Event]) -> RequestBuilder {
        let elements: Vec<String> = events.iter().map(|event| self.batch_element(event)).collect();
        self.client
            .post(self.url.clone())
            .header("content-type", "application/cloudevents-batch+json")
            .body(format!("[{}]", elements.join(",")))
    }

    fn batch_element(&self, event: &Event) -> String {
        // A handler may rely on a batch having at most one event per key.
        let key = format!("{KEY}-{}", event.marker);
        let mut element = json!({
            "specversion": "1.0",
            "id": event.id.to_string(),
            "source": event.source,
            "type": event_type(&self.payload),
            "subject": key,
            "datacontenttype": events::header::JSON,
            "kafkaposition": format!("selftest/0/{}", event.outbox_id),
            "kafkakey": key,
            "kafkaheaders": format!("outbox-id={}", event.outbox_id),
        });

        let payload = event.payload(&self.payload);
        if serde_json::from_slice::<IgnoredAny>(&payload).is_err() {
            element["data_base64"] = STANDARD.encode(&payload).into();
            return element.to_string();
        }

        // The payload is inserted as text, because parsing it would round its numbers.
        let attributes = element.to_string();
        format!(r#"{},"data":{}}}"#, attributes.trim_end_matches('}'), String::from_utf8_lossy(&payload))
    }
}
