//! The middleware around every handler: access checks, error rendering and security headers.

use std::{sync::Arc, time::Duration};

use askama::Template;
use axum::{
    Json,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse, Response},
};

use crate::{
    access,
    pages::{Frame, html, login},
    problem::Problem,
    state::{App, Console},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY_BYTES: usize = 64 * 1024;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The callers that may use a route.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Audience {
    Anyone,
    /// Customers and operators.
    Customers,
    Operators,
}

/// Checks a request's host, origin and token, and rejects a write if the console is read-only. Then runs the handler
/// with a timeout.
pub(crate) async fn admit(
    State((console, audience)): State<(Arc<Console>, Audience)>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (access, headers, is_write) =
        (&console.options.access, request.headers(), !request.method().is_safe());
    let forbidden = |why| Problem::new(StatusCode::FORBIDDEN, why);
    // Readiness probes skip the checks. The host check would reject them, because Kubernetes sends the pod's IP address
    // as the host name.
    if request.uri().path() == "/readyz" {
        return Ok(next.run(request).await);
    }
    let authority =
        request.uri().authority().cloned().or_else(|| access::header(headers, "host")?.parse().ok());
    // Prometheus also sends a pod's address. A page on another host name has no token, so it still cannot read this.
    let is_scrape = request.uri().path() == "/metrics" && access.needs_token();
    let authority = authority
        .filter(|authority| is_scrape || access.allows(authority))
        .ok_or_else(|| forbidden("this host name is not in --allowed-host"))?;
    if is_write && is_cross_site(headers, &authority) {
        return Err(forbidden("another site cannot send changes to the console"));
    }

    let mut quota_permit = None;
    if audience != Audience::Anyone {
        let visitor = access.identify(access::token(headers).as_deref()).await?;
        if audience == Audience::Operators {
            visitor.caller.require_operator()?;
        }
        if is_write && access.read_only {
            return Err(forbidden("the console is read-only"));
        }
        quota_permit = Some(console.request_quota.take(&visitor.caller).ok_or_else(Problem::busy)?);
        request.extensions_mut().insert(visitor);
    }
    // Receive the body before taking a permit, so that slow uploads cannot hold all permits.
    let (request, mut permit) = (receive_body(request).await?, None);
    if audience != Audience::Anyone {
        let acquire = tokio::time::timeout(QUEUE_TIMEOUT, console.requests.clone().acquire_owned());
        permit = Some(acquire.await.map_err(|_| Problem::busy())?);
    }
    let handle = async move {
        let _held = (permit, quota_permit);
        tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await
    };
    // Spawn a separate task for a write request, because this future is dropped if the user closes the browser tab. The
    // change must still finish and be recorded in the audit trail.
    let response =
        if is_write { tokio::spawn(handle).await.map_err(Problem::unavailable)? } else { handle.await };
    response.map_err(|_| {
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "the request timed out, and may be partly done")
    })
}

async fn receive_body(request: Request) -> Result<Request, Problem> {
    let (head, body) = request.into_parts();
    let body = tokio::time::timeout(UPLOAD_TIMEOUT, axum::body::to_bytes(body, MAX_BODY_BYTES))
        .await
        .map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "the request's body did not arrive in time"))?
        .map_err(|_| {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is larger than 64 KiB")
        })?;
    Ok(Request::from_parts(head, body.into()))
}

/// Detects cross-site request forgery from the `Sec-Fetch-Site` and `Origin` headers. A browser sends at least one of
/// them with every request that changes data. A request with neither header therefore does not come from a browser. It
/// is allowed, because another site cannot have forged it.
fn is_cross_site(headers: &HeaderMap, own: &Authority) -> bool {
    match (access::header(headers, "sec-fetch-site"), access::header(headers, "origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").is_none_or(|(_, authority)| own != authority),
        (None, None) => false,
    }
}

#[derive(Template)]
#[template(path = "problem.html")]
struct ErrorPage {
    frame: Frame,
    problem: Problem,
}

/// Converts every error response to JSON for an API request, or to an HTML page for any other request.
pub(crate) async fn render_errors(console: App, request: Request, next: Next) -> Response {
    let (is_api, is_read) = (request.uri().path().starts_with("/api/"), request.method().is_safe());
    let (uri, path) = (request.uri().clone(), request.uri().path().to_owned());
    let response = next.run(request).await;
    if response.status() < StatusCode::BAD_REQUEST {
        return response;
    }
    tracing::info!(path, status = response.status().as_u16(), "a request failed");
    let (mut parts, body) = response.into_parts();
    let title = parts.status.canonical_reason().unwrap_or("Error");
    let text = axum::body::to_bytes(body, 1 << 20).await.ok().filter(|text| !text.is_empty());
    let problem = Problem::new(parts.status, text.as_deref().map_or(title.into(), String::from_utf8_lossy));
    parts.headers.remove(header::CONTENT_TYPE);
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.extend(match parts.status {
        StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
        StatusCode::TOO_MANY_REQUESTS => Some((header::RETRY_AFTER, HeaderValue::from_static("1"))),
        _ => None,
    });
    match parts.status {
        _ if is_api => (parts, Json(problem)).into_response(),
        StatusCode::UNAUTHORIZED => {
            (parts, login::form(&console, &uri, is_read, (!is_read).then_some(problem))).into_response()
        }
        _ => (parts, html(ErrorPage { frame: Frame::public(&console, title), problem })).into_response(),
    }
}

pub(crate) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", CONTENT_POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
