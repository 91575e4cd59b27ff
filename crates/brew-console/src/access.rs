//! Decides whether a request may proceed: its host, its origin, its token, and read-only mode.

use std::{sync::Arc, time::Duration};

use auth::{Caller, Denied, Guard};
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, uri::Authority},
    middleware::Next,
    response::Response,
};
use secrecy::{ExposeSecret, SecretString};
use subtle::ConstantTimeEq;

use crate::{Console, Error, problem::Problem};

pub(crate) const COOKIE: &str = "brew_console";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Who may use the console.
pub struct Access {
    /// JWT and TLS.
    pub guard: Guard,
    /// Makes its holder an operator.
    pub shared_token: Option<SecretString>,
    /// Enables the crash lab, and allows a console without any token.
    pub development: bool,
    /// Refuses every change.
    pub read_only: bool,
    /// Host names besides those of loopback.
    pub allowed_hosts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Audience {
    Anyone,
    /// Customers and operators.
    Customers,
    Operators,
}

/// The sender of an admitted request.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(crate) caller: Caller,
    /// Passed on to order-service.
    pub(crate) jwt: Option<SecretString>,
}

impl Access {
    /// Refuses options that would leave the console open by accident.
    pub fn validate(&self) -> Result<(), Error> {
        let fits_cookie = |token: &str| {
            token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte))
        };
        let is_host = |host: &String| host.parse::<Authority>().is_ok_and(|parsed| parsed.host() == host);
        let token = self.shared_token.as_ref().map(ExposeSecret::expose_secret);
        Err(Error::Access(if !self.needs_token() && !self.development {
            "set BREW_CONSOLE_TOKEN or BREW__AUTH__JWKS, or pass --development on your own machine"
        } else if token.is_some_and(|token| token.len() < 16 || !fits_cookie(token)) {
            "BREW_CONSOLE_TOKEN must have at least 16 letters, digits or -._~+/=; try `openssl rand -hex 16`"
        } else if !self.allowed_hosts.iter().all(is_host) {
            "--allowed-host takes a host name without a scheme or a port"
        } else {
            return Ok(());
        }))
    }

    pub(crate) fn needs_token(&self) -> bool {
        self.shared_token.is_some() || self.guard.checks_tokens()
    }

    pub(crate) async fn identify(&self, token: Option<&str>) -> Result<Visitor, Denied> {
        let unnamed = Visitor { caller: Caller::operator("console"), jwt: None };
        if !self.needs_token() {
            return Ok(unnamed);
        }
        let token = token.ok_or(Denied::NoToken)?;
        if self
            .shared_token
            .as_ref()
            .is_some_and(|shared| shared.expose_secret().as_bytes().ct_eq(token.as_bytes()).into())
        {
            Ok(unnamed)
        } else if self.guard.checks_tokens() {
            Ok(Visitor { caller: self.guard.identify(Some(token)).await?, jwt: Some(token.into()) })
        } else {
            Err(Denied::BadToken("is not this console's"))
        }
    }

    /// Checking the host stops a page of another site from reaching the console through DNS rebinding.
    fn allows(&self, authority: &Authority) -> bool {
        let mut known = ["localhost", "127.0.0.1", "[::1]"]
            .into_iter()
            .chain(self.allowed_hosts.iter().map(String::as_str));
        known.any(|host| host.eq_ignore_ascii_case(authority.host()))
    }
}

pub(crate) async fn admit(
    State((console, audience)): State<(Arc<Console>, Audience)>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (access, headers, is_write) =
        (&console.options.access, request.headers(), !request.method().is_safe());
    let forbidden = |why| Problem::new(StatusCode::FORBIDDEN, why);
    // Probes use the pod's address as the host.
    if request.uri().path() == "/readyz" {
        return Ok(next.run(request).await);
    }
    let authority = request.uri().authority().cloned().or_else(|| header(headers, "host")?.parse().ok());
    let authority = authority
        .filter(|authority| access.allows(authority))
        .ok_or_else(|| forbidden("this host name is not in --allowed-host"))?;
    if is_write && is_cross_site(headers, &authority) {
        return Err(forbidden("another site cannot send changes to the console"));
    }

    let mut permit = None;
    if audience != Audience::Anyone {
        let visitor = access.identify(token(headers)).await?;
        if audience == Audience::Operators {
            visitor.caller.require_operator()?;
        }
        if is_write && access.read_only {
            return Err(forbidden("the console is read-only"));
        }
        request.extensions_mut().insert(visitor);
        permit = Some(
            tokio::time::timeout(QUEUE_TIMEOUT, console.requests.clone().acquire_owned())
                .await
                .map_err(|_| Problem::busy())?,
        );
    }
    let handle = async move {
        let _held = permit;
        tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await
    };
    // A closed tab drops this future. A change must still finish, and reach the audit trail.
    let response =
        if is_write { tokio::spawn(handle).await.map_err(Problem::unavailable)? } else { handle.await };
    response.map_err(|_| {
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "the request timed out, and may be partly done")
    })
}

/// Browsers send at least one of these headers with a write. Other clients cannot be tricked into sending a request.
fn is_cross_site(headers: &HeaderMap, own: &Authority) -> bool {
    match (header(headers, "sec-fetch-site"), header(headers, "origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").is_none_or(|(_, authority)| own != authority),
        (None, None) => false,
    }
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let mut cookies =
        headers.get_all("cookie").iter().flat_map(HeaderValue::to_str).flat_map(|line| line.split(';'));
    let in_cookie = || cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='));
    header(headers, "authorization").and_then(auth::bearer).or_else(in_cookie)
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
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
