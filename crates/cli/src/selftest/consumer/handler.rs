//! Posts the self-test's events to an HTTP handler. Unlike inbox-receiver, it posts every duplicate.

use std::{collections::VecDeque, time::Duration};

use anyhow::{Context, anyhow};
use events::{Place, header};
use inbox_receiver::protocol::{batch, is_rejection, single};
use messaging::Received;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url, header::CONTENT_TYPE, redirect::Policy};
use telemetry::{
    output::{note, printable},
    response_body::{excerpt, read_limited},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    program::STEP_TIMEOUT,
    records::{Event, KEY},
};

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
    unreadable_status: watch::Sender<StatusCode>,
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
            token: token.trim().to_owned(),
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
        let status = *self.unreadable_status.borrow();
        let code = status.as_u16();
        match is_rejection(status) {
            true => Ok(format!("the answer {code} makes it a dead letter")),
            false => Err(format!("answer 400 or 422 to an event that can never be applied, and not {code}")),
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
            let response = match self.request(&events) {
                Ok(request) => request.bearer_auth(&self.token).send().await,
                Err(error) => return error,
            };
            let failure = match response.as_ref().map(Response::status) {
                Ok(status) if status.is_success() || !is_readable => {
                    if !is_readable {
                        self.unreadable_status.send_replace(status);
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

    fn request(&self, events: &[Event]) -> anyhow::Result<RequestBuilder> {
        let request = self.client.post(self.url.clone());
        let envelope = |record: &Received| {
            inbox::envelope_by_event_id(header::EVENT_ID, |name| record.header(name), record.aggregate())
        };

        if let [event] = events
            && !self.takes_batches
        {
            let record = self.record(event, KEY);
            let headers = single::headers(&record, &envelope(&record)?);
            return Ok(request.headers(headers).body(record.payload));
        }

        let mut body = Vec::new();
        for event in events {
            // A handler may rely on a batch having at most one event per key.
            let record = self.record(event, &format!("{KEY}-{}", event.marker));
            batch::push(&mut body, &batch::encode(&record, &envelope(&record)?)?);
        }
        Ok(request.header(CONTENT_TYPE, batch::CONTENT_TYPE).body(body))
    }

    /// Returns the record that the receiver would read for `event`.
    fn record(&self, event: &Event, key: &str) -> Received {
        let headers = event.headers(key, &self.payload);
        let payload = event.payload(&self.payload);

        let place = Place { topic: KEY.to_owned(), partition: 0, offset: event.outbox_id };
        let headers = headers.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        Received::new(place, Some(key.as_bytes()), Some(&payload), headers)
    }
}
