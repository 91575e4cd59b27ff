//! The sign-in page. Signing in stores the operator's token in a cookie, so the server keeps no session state.

use askama::Template;
use axum::{
    Form,
    http::HeaderMap,
    response::{IntoResponse, Redirect},
};
use serde::Deserialize;

use super::{Frame, Rendered, html};
use crate::{
    access::{header, set_cookies},
    problem::{Problem, Result},
    state::{App, Console},
};

#[derive(Template)]
#[template(path = "login.html")]
struct Page {
    frame: Frame,
    problem: Option<Problem>,
}

pub(crate) fn form(console: &Console, problem: Option<Problem>) -> Rendered {
    let frame = Frame { links: Vec::new(), signed_in: false, ..Frame::new(console, "Sign in") };
    html(Page { frame, problem })
}

pub(crate) async fn page(console: App) -> Rendered {
    form(&console, None)
}

#[derive(Deserialize)]
pub(crate) struct LoginForm {
    token: String,
}

pub(crate) async fn sign_in(
    console: App,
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
    Ok((set_cookies(token, is_https), Redirect::to("/")))
}

pub(crate) async fn sign_out() -> impl IntoResponse {
    (set_cookies("", false), Redirect::to("/login"))
}
