//! The operator pages and their shared helpers. Each page has a template of the same name in `templates/`.

pub(crate) mod actions;
pub(crate) mod audit;
pub(crate) mod failures;
pub(crate) mod find;
#[cfg(feature = "lab")]
pub(crate) mod lab;
pub(crate) mod login;
pub(crate) mod pipeline;

use std::time::Duration;

use askama::Template;
use axum::{
    extract::Path,
    response::{
        Html, IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{Stream, StreamExt};

use crate::{
    problem::{Problem, Result},
    state::Console,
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
}

impl Frame {
    pub(crate) fn new(console: &Console, title: &'static str) -> Self {
        let access = &console.options.access;
        let mut links = vec![("/", "Pipeline")];
        links.extend(console.options.databases.is_shop().then_some(("/shop", "Shop")));
        links.extend([("/find", "Find"), ("/failures", "Failures"), ("/audit", "Audit")]);
        #[cfg(feature = "lab")]
        links.extend(access.development.then_some(("/lab", "Crash lab")));
        Self { title, links, read_only: access.read_only, signed_in: access.needs_token() }
    }
}

pub(crate) fn html(page: impl Template) -> Rendered {
    Ok(Html(page.render()?))
}

/// Renders each of the `fragments` to HTML and sends it as a server-sent event. In the browser, `console.js` inserts
/// the HTML into the page.
pub(crate) fn live<T: Template>(
    console: &Console,
    fragments: impl Stream<Item = Result<T>> + Send + 'static,
) -> Result<Response> {
    let permit = console.streams.clone().try_acquire_owned().map_err(|_| Problem::busy())?;
    let end = tokio::time::timeout(STREAM_LIFETIME, console.shutdown.clone().cancelled_owned());
    let events = fragments.take_until(end).map(move |fragment| -> Result<Event> {
        let _held_by_the_stream = &permit;
        Ok(Event::default().data(fragment?.render()?))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new()).into_response())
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
