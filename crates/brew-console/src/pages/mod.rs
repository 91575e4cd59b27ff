//! The operator pages and their shared helpers. Each page has a template of the same name in `templates/`.

pub(crate) mod actions;
pub(crate) mod audit;
pub(crate) mod browse;
mod chart;
pub(crate) mod control;
pub(crate) mod failures;
pub(crate) mod find;
pub(crate) mod health;
#[cfg(feature = "lab")]
pub(crate) mod lab;
pub(crate) mod login;
pub(crate) mod pipeline;
pub(crate) mod timers;

use std::time::Duration;

use askama::Template;
use axum::{
    extract::Path,
    response::{Html, IntoResponse, Response, Sse, sse::Event},
};
use futures::{Stream, StreamExt, future::ready, stream};
use operations::{
    Pool,
    status::{Finding, Kind},
};
use tokio::time::{Instant, sleep};

use crate::{
    monitor::{INTERVAL, MAX_INTERVAL, pause_after},
    problem::{Problem, Result},
    state::{App, Console},
};

/// The server closes a stream of server-sent events after this time. The browser then reconnects, and its token is
/// checked again.
const STREAM_LIFETIME: Duration = Duration::from_secs(300);

pub(crate) type Rendered = Result<Html<String>>;

/// The values for `frame.html`, the layout template that surrounds every page.
pub(crate) struct Frame {
    pub(crate) title: &'static str,
    /// The path and title of each navigation link.
    pub(crate) links: Vec<(&'static str, &'static str)>,
    pub(crate) read_only: bool,
    pub(crate) signed_in: bool,
    pub(crate) attention: Attention,
}

/// The banner at the top of every operator page.
#[derive(Default, Template)]
#[template(path = "attention.html")]
pub(crate) struct Attention {
    findings: Vec<Finding>,
}

impl Attention {
    fn of(console: &Console) -> Self {
        let mut findings = console.monitor.findings(&console.options);
        if let Some(last) = console.checks.verify.progress().last
            && last.result.as_ref().is_ok_and(|report| report.missing + report.stale > 0)
        {
            let summary = format!("{}: events missing from Kafka, or stale there", last.input.name);
            let command = format!(
                "brewctl outbox verify --since 1h{}",
                console.options.advisor.for_outbox(&last.input)
            );
            findings.push(Finding::new(Kind::MissingFromKafka, summary, command));
        }
        Self { findings }
    }
}

/// The page that has the details of `finding`.
fn page_of(finding: &Finding) -> &'static str {
    match finding.kind {
        Kind::BrokenBridge | Kind::StoppedStream | Kind::SchemaDrift | Kind::MissingFromKafka => "/health",
        Kind::RetainedWal | Kind::FullNotifyQueue => "/health",
        Kind::ForeignCluster | Kind::StoppedTopic | Kind::UncheckedTopic | Kind::UnusedPartitions => {
            "/health"
        }
        Kind::OverdueTimers => "/timers",
        Kind::FailedRows | Kind::DeadLetters | Kind::ConsumerGap | Kind::ConsumerPaused => "/failures",
        Kind::ParkedEvents | Kind::RetryingEvents | Kind::OldWaitingEvents | Kind::UnprunedInbox => {
            "/failures"
        }
        _ => "/",
    }
}

impl Frame {
    /// The frame of a page that only operators can open.
    pub(crate) fn new(console: &Console, title: &'static str) -> Self {
        Self { attention: Attention::of(console), ..Self::public(console, title) }
    }

    /// The frame of a page that anyone can get, such as an error page. It reveals nothing about the outboxes.
    pub(crate) fn public(console: &Console, title: &'static str) -> Self {
        let access = &console.options.access;
        let mut links = vec![("/", "Pipeline")];
        links.extend(console.options.databases().is_shop().then_some(("/shop", "Shop")));
        links.extend([
            ("/browse", "Events"),
            ("/find", "Find"),
            ("/failures", "Failures"),
            ("/timers", "Timers"),
            ("/health", "Health"),
            ("/audit", "Audit"),
        ]);
        #[cfg(feature = "lab")]
        links.extend(access.development.then_some(("/lab", "Crash lab")));
        Self {
            title,
            links,
            read_only: access.read_only,
            signed_in: access.needs_token(),
            attention: Attention::default(),
        }
    }
}

pub(crate) fn html(page: impl Template) -> Rendered {
    Ok(Html(page.render()?))
}

/// Renders each of the `fragments` to HTML, and sends it as a server-sent event if it has changed. In the browser,
/// `console.js` inserts the HTML into the page. The stream also repeats the banner, which shows the browser that the
/// console is still running.
pub(crate) fn live<T: Template>(
    console: &App,
    fragments: impl Stream<Item = Result<T>> + Send + 'static,
) -> Result<Response> {
    let permit = console.streams.clone().try_acquire_owned().map_err(|_| Problem::busy())?;
    let end = tokio::time::timeout(STREAM_LIFETIME, console.shutdown.clone().cancelled_owned());
    let mut previous = String::new();
    let changes = fragments.filter_map(move |fragment| {
        let _held_by_the_stream = &permit;
        ready(match fragment.and_then(|fragment| Ok(fragment.render()?)) {
            Ok(html) if html == previous => None,
            rendered => Some(Some(rendered.map(|html| {
                previous = html;
                Event::default().data(&previous)
            }))),
        })
    });
    let banners = stream::unfold(console.clone(), |console| async move {
        sleep(INTERVAL).await;
        let banner = Attention::of(&console).render().map_err(Problem::from);
        Some((Some(banner.map(|html| Event::default().event("attention").data(html))), console))
    });
    // `None` marks the end of the fragments, which ends the banners too.
    let events =
        stream::select(changes.chain(stream::once(ready(None))), banners).scan((), |(), event| ready(event));
    Ok(Sse::new(events.take_until(end)).into_response())
}

/// Calls `read` repeatedly, and streams the results with [`live`]. Each call takes the shared pool and returns it. A
/// concurrent call gets an empty pool and opens its own connections, so a slow page does not delay the others.
pub(crate) fn polled<T: Template + Send, F: Future<Output = (Result<T>, Pool)> + Send>(
    console: App,
    read: impl Fn(App, Pool) -> F + Send + 'static,
) -> Result<Response> {
    let fragments = stream::unfold((console.clone(), read, INTERVAL), |(console, read, pause)| async move {
        sleep(pause).await;
        let (began, pool) = (Instant::now(), std::mem::take(&mut *console.live_pool.lock().await));
        let (fragment, pool) = read(console.clone(), pool).await;
        *console.live_pool.lock().await = pool;
        Some((fragment, (console, read, pause_after(began, MAX_INTERVAL))))
    });
    live(&console, fragments)
}

pub(crate) async fn asset(Path(name): Path<String>) -> Result<impl IntoResponse> {
    let (content_type, text) = match name.as_str() {
        "console.css" => ("text/css; charset=utf-8", include_str!("../../assets/console.css")),
        "console.js" => ("text/javascript", include_str!("../../assets/console.js")),
        "cup.svg" => ("image/svg+xml", include_str!("../../assets/cup.svg")),
        _ => return Err(Problem::not_found("there is no such file")),
    };
    Ok(([("content-type", content_type)], text))
}

/// Encodes a value for a query string.
pub(crate) fn encoded(value: &str) -> String {
    url::form_urlencoded::byte_serialize(value.as_bytes()).collect()
}

/// Formats an RFC 3339 time in UTC for display, without fractions of a second.
fn clock(time: &str) -> String {
    format!("{} UTC", time.get(..19).unwrap_or(time).replace('T', " "))
}

/// Adds thousands separators, as in `1,250,000`.
fn grouped(number: impl ToString) -> String {
    number.to_string().as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect::<Vec<_>>().join(",")
}
