//! Instruments gRPC and HTTP calls with spans, metrics and trace context headers.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll},
    time::Instant,
};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use opentelemetry::{KeyValue, metrics::Histogram};
use tower_layer::Layer;
use tower_service::Service;
use tracing::{Instrument, Span, field::Empty};

use crate::{catalogue, context, metrics, spans};

/// The response header in which a caller finds the trace's id, if the trace is sampled.
pub const TRACE_ID: &str = "trace-id";

static CALLS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::RPC_SERVER));

/// Records a span and a duration for each incoming gRPC call, except health checks and reflection. The span joins the
/// caller's trace if there is one.
#[derive(Debug, Clone, Copy, Default)]
pub struct GrpcLayer;

impl<S> Layer<S> for GrpcLayer {
    type Service = GrpcService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        GrpcService { inner }
    }
}

/// A service wrapped by [`GrpcLayer`].
#[derive(Debug, Clone)]
pub struct GrpcService<S> {
    inner: S,
}

impl<S, B, R> Service<Request<B>> for GrpcService<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method = method(&request);
        if method.starts_with("grpc.") {
            return Box::pin(self.inner.call(request));
        }
        let span = rpc("server", &method);
        context::set_parent(&span, &carrier(request.headers()));
        let pending = span.in_scope(|| self.inner.call(request));
        let started = Instant::now();
        let call_span = span.clone();
        let timer = CallTimer { method, started, code: "CANCELLED" };
        let traced = async move {
            // Move the whole timer into the future. The async block would otherwise capture only the field
            // `timer.code`. The timer would then be dropped before the response arrives, and would record too short a
            // duration.
            let mut timer = timer;
            let mut response = pending.await?;
            let code = status(response.headers());
            timer.code = code;
            call_span.record("rpc.response.status_code", code);
            // Mark the server's span as failed only for server errors, and not for errors that the client caused.
            if matches!(
                code,
                "UNKNOWN" | "DEADLINE_EXCEEDED" | "UNIMPLEMENTED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS"
            ) {
                spans::failed(&call_span, code);
            }
            if let Some(id) = context::sent_trace_id().and_then(|id| HeaderValue::from_str(&id).ok()) {
                response.headers_mut().insert(HeaderName::from_static(TRACE_ID), id);
            }
            Ok(response)
        };
        Box::pin(traced.instrument(span))
    }
}

/// Measures a gRPC call. The duration is recorded when the timer is dropped. A call is therefore measured even if the
/// client cancels it or it times out on the server.
struct CallTimer {
    method: String,
    started: Instant,
    code: &'static str,
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        // Unknown methods share one label value. Otherwise clients could create any number of time series.
        let known = self.code != "UNIMPLEMENTED" && self.method != OTHER;
        let method = if known { std::mem::take(&mut self.method) } else { OTHER.to_owned() };
        let labels =
            [KeyValue::new("rpc_method", method), KeyValue::new("rpc_response_status_code", self.code)];
        CALLS.record(self.started.elapsed().as_secs_f64(), &labels);
    }
}

/// Wraps a client channel, creates a span for each call and sends its context to the server. If tracing is disabled,
/// calls pass through unchanged.
#[derive(Debug, Clone)]
pub struct Traced<S>(pub S);

impl<S, B, R> Service<Request<B>> for Traced<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if !spans::enabled() {
            return Box::pin(self.0.call(request));
        }
        let span = rpc("client", &method(&request));
        for (name, value) in context::of(&span) {
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
                request.headers_mut().insert(name, value);
            }
        }
        let pending = span.in_scope(|| self.0.call(request));
        let call_span = span.clone();
        let traced = async move {
            let response = pending.await.inspect_err(|_| spans::failed(&call_span, "transport"))?;
            let code = status(response.headers());
            call_span.record("rpc.response.status_code", code);
            if code != "OK" {
                spans::failed(&call_span, code);
            }
            Ok(response)
        };
        Box::pin(traced.instrument(span))
    }
}

/// OpenTelemetry's placeholder for an unknown method.
const OTHER: &str = "_OTHER";

/// The length above which a request path is recorded as [`OTHER`]. No real gRPC method has a name this long.
const MAX_METHOD_BYTES: usize = 100;

/// Returns the method name in the form `package.Service/Method`.
fn method<B>(request: &Request<B>) -> String {
    let path = request.uri().path().trim_start_matches('/');
    if path.len() > MAX_METHOD_BYTES { OTHER.to_owned() } else { path.to_owned() }
}

fn rpc(kind: &'static str, method: &str) -> Span {
    tracing::info_span!(
        target: spans::TARGET,
        "rpc",
        otel.name = method,
        otel.kind = kind,
        otel.status_code = Empty,
        error.type = Empty,
        rpc.system.name = "grpc",
        rpc.method = method,
        rpc.response.status_code = Empty,
        brew.order.id = Empty,
    )
}

/// Returns the gRPC status in the response headers. The headers contain a status only if the call failed before it sent
/// a message. Other calls send their status in the trailers. This function does not read trailers, so it reports those
/// calls as `OK`.
fn status(headers: &HeaderMap) -> &'static str {
    const CODES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    let code = headers.get("grpc-status").and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
    CODES.get(code.unwrap_or(0)).copied().unwrap_or("UNKNOWN")
}

/// Extracts the trace context headers, `traceparent` and `tracestate`, from `headers`.
fn carrier(headers: &HeaderMap) -> BTreeMap<String, String> {
    context::NAMES
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), headers.get(name)?.to_str().ok()?.to_owned())))
        .collect()
}

/// Returns the headers that propagate the context of `span`. If tracing is disabled, the list is empty, because the
/// headers would refer to a span that is never exported.
#[must_use]
pub fn headers(span: &Span) -> Vec<(String, String)> {
    if spans::enabled() { context::of(span).into_iter().collect() } else { Vec::new() }
}

/// Creates the span for an outgoing HTTP request. `template` is the URL path with placeholders instead of ids.
#[must_use]
pub fn http_call(method: &'static str, template: &str, host: &str) -> Span {
    if !spans::enabled() {
        return Span::none();
    }
    let span = http("client", method, template);
    span.record("url.template", template);
    span.record("server.address", host);
    span
}

/// Creates the span for an incoming HTTP request, in the caller's trace. `route` is the URL path with placeholders
/// instead of ids.
#[must_use]
pub fn http_served(method: &str, route: &str, headers: &HeaderMap) -> Span {
    let span = http("server", method, route);
    span.record("http.route", route);
    span.record("url.scheme", "http");
    context::set_parent(&span, &carrier(headers));
    span
}

fn http(kind: &'static str, method: &str, path: &str) -> Span {
    tracing::info_span!(
        target: spans::TARGET,
        "http",
        otel.name = format!("{method} {path}"),
        otel.kind = kind,
        otel.status_code = Empty,
        error.type = Empty,
        http.request.method = method,
        http.response.status_code = Empty,
        http.route = Empty,
        server.address = Empty,
        url.scheme = Empty,
        url.template = Empty,
    )
}

/// Records the response status on `span`. A 5xx status marks the span as failed. A 4xx status counts as a failure only
/// for a client span, that is, if `served` is false.
pub fn http_ended(span: &Span, status: u16, served: bool) {
    span.record("http.response.status_code", i64::from(status));
    if status >= 500 || (!served && status >= 400) {
        spans::failed(span, &status.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_method_name_over_the_length_limit_is_recorded_as_a_placeholder() {
        let method_of = |path: &str| method(&Request::builder().uri(path).body(()).unwrap());
        assert_eq!(
            method_of("/brew.order.v1.OrderService/PlaceOrder"),
            "brew.order.v1.OrderService/PlaceOrder"
        );
        assert_eq!(method_of(&format!("/{}", "x".repeat(15_000))), OTHER);
    }
}
