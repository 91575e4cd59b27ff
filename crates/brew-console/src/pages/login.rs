//! The sign-in page. Signing in stores the operator's token in a cookie, so the server keeps no session state.

use askama::Template;
use axum::{
    Form,
    http::{HeaderMap, Uri},
    response::{IntoResponse, Redirect},
};
use serde::Deserialize;

use super::{Frame, Rendered, encoded, html};
use crate::{
    access::{header, set_cookies},
    problem::{Problem, Result},
    state::{App, Console},
};

#[derive(Template)]
#[template(path = "login.html")]
struct Page {
    frame: Frame,
    next: String,
    problem: Option<Problem>,
}

/// Renders the form in place of the response to `uri`. After signing in, the browser opens `uri` again if `is_read`.
pub(crate) fn form(console: &Console, uri: &Uri, is_read: bool, problem: Option<Problem>) -> Rendered {
    let frame = Frame { links: Vec::new(), signed_in: false, ..Frame::public(console, "Sign in") };
    let next = match uri.path_and_query() {
        Some(link) if is_read && uri.path() != "/login" => link.to_string(),
        _ => next_page(uri),
    };
    html(Page { frame, next, problem })
}

pub(crate) async fn page(console: App, uri: Uri) -> Rendered {
    form(&console, &uri, true, None)
}

/// Returns the `next` parameter of `uri` if it is a path on this site, and otherwise the home page. Browsers read
/// `//host` and `/\host` as another site.
fn next_page(uri: &Uri) -> String {
    let mut parameters = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let next = parameters.find(|(name, _)| name == "next").map(|(_, next)| next.into_owned());
    let is_local = |path: &String| {
        path.strip_prefix('/').is_some_and(|rest| !rest.starts_with(['/', '\\']))
            && path.bytes().all(|byte| byte.is_ascii_graphic())
    };
    next.filter(is_local).unwrap_or_else(|| "/".to_owned())
}

#[derive(Deserialize)]
pub(crate) struct LoginForm {
    token: String,
}

pub(crate) async fn sign_in(
    console: App,
    uri: Uri,
    headers: HeaderMap,
    form: Form<LoginForm>,
) -> Result<impl IntoResponse> {
    let (access, token) = (&console.options.access, form.token.trim());
    if !access.needs_token() {
        return Err(Problem::invalid("this console needs no token"));
    }
    access.identify(Some(token)).await?.caller.require_operator()?;
    // Detect HTTPS from the `Origin` header. It contains the URL scheme that the browser used, even if a reverse proxy
    // terminates TLS.
    let is_https = header(&headers, "origin").is_some_and(|origin| origin.starts_with("https:"));
    Ok((set_cookies(token, is_https), Redirect::to(&next_page(&uri))))
}

pub(crate) async fn sign_out() -> impl IntoResponse {
    (set_cookies("", false), Redirect::to("/login"))
}
