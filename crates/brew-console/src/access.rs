//! The access rules: valid tokens and allowed host names. `middleware` applies them to each request.

use auth::{Caller, Denied, Guard};
use axum::{
    http::{HeaderMap, HeaderValue, uri::Authority},
    response::AppendHeaders,
};
use secrecy::{ExposeSecret, SecretString};
use subtle::ConstantTimeEq;

use crate::error::Error;

const COOKIE: &str = "brew_console";
/// A longer token is split over several cookies, because browsers discard a cookie of more than 4,096 bytes.
const COOKIE_BYTES: usize = 4000;

/// The console's rules for authentication and authorisation.
pub struct Access {
    /// Verifies JWTs, and holds the TLS certificate.
    pub guard: Guard,
    /// A token that gives operator access to any request that carries it.
    pub shared_token: Option<SecretString>,
    /// Enables the crash lab page, and lets the console run without authentication.
    pub development: bool,
    /// If set, the console refuses every request that would change data.
    pub read_only: bool,
    /// The allowed values of the `Host` header, in addition to the loopback names.
    pub allowed_hosts: Vec<String>,
}

/// The user or program that sent a request. A request gets a `Visitor` only if its token is accepted or the console
/// needs no token.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(crate) caller: Caller,
    /// The visitor's JWT, which is forwarded to order-service.
    pub(crate) jwt: Option<SecretString>,
}

impl Access {
    /// Checks these options. Only development mode may run without authentication, so that the console is not left open
    /// by accident. The shared token and the allowed hosts must also be well formed.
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
        let shared = self.shared_token.as_ref().map(ExposeSecret::expose_secret);
        if shared.is_some_and(|shared| shared.as_bytes().ct_eq(token.as_bytes()).into()) {
            Ok(unnamed)
        } else if self.guard.checks_tokens() {
            Ok(Visitor { caller: self.guard.identify(Some(token)).await?, jwt: Some(token.into()) })
        } else {
            Err(Denied::BadToken("is not this console's"))
        }
    }

    /// Returns whether the host name in a request is allowed. This check stops a page on another website from reaching
    /// the console through DNS rebinding.
    pub(crate) fn allows(&self, authority: &Authority) -> bool {
        let mut known = ["localhost", "127.0.0.1", "[::1]"]
            .into_iter()
            .chain(self.allowed_hosts.iter().map(String::as_str));
        known.any(|host| host.eq_ignore_ascii_case(authority.host()))
    }
}

/// Reads the request's token from the `Authorization` header, or else from the cookies that the sign-in page sets.
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    let cookie = |name: String| {
        let lines = headers.get_all("cookie").iter().flat_map(HeaderValue::to_str);
        lines
            .flat_map(|line| line.split(';'))
            .find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='))
    };
    let in_cookies =
        || Some(cookie_names().map_while(cookie).collect()).filter(|token: &String| !token.is_empty());
    header(headers, "authorization").and_then(auth::bearer).map(str::to_owned).or_else(in_cookies)
}

/// Returns the `Set-Cookie` headers that store `token`, which must be ASCII. They remove any previous token.
pub(crate) fn set_cookies(token: &str, is_https: bool) -> AppendHeaders<Vec<(&'static str, String)>> {
    let (mut parts, secure) = (token.as_bytes().chunks(COOKIE_BYTES), if is_https { "; Secure" } else { "" });
    let cookie = |name| match parts.next().map(String::from_utf8_lossy) {
        Some(part) => ("set-cookie", format!("{name}={part}; Path=/; HttpOnly; SameSite=Strict{secure}")),
        None => ("set-cookie", format!("{name}=; Path=/; Max-Age=0")),
    };
    AppendHeaders(cookie_names().map(cookie).collect())
}

fn cookie_names() -> impl Iterator<Item = String> {
    let further =
        (1..auth::MAX_TOKEN_BYTES.div_ceil(COOKIE_BYTES)).map(|number| format!("{COOKIE}_{number}"));
    std::iter::once(COOKIE.to_owned()).chain(further)
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
