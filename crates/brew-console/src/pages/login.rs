//! Signing in stores an operator's token in a cookie. The console keeps no sessions.

use askama::Template;
use axum::{
    Form,
    http::HeaderMap,
    response::{IntoResponse, Redirect},
};
use serde::Deserialize;

use super::{Frame, Rendered, html};
use crate::{
    App, Console,
    access::{COOKIE, header},
    problem::{Problem, Result},
};

#[derive(Template)]
#[template(path = "login.html")]
struct Page {
    frame: Frame,
    problem: Option<Problem>,
}

pub(crate) fn form(console: &Console, problem: Option<Problem>) -> Rendered {
    html(Page {
        frame: Frame { links: Vec::new(), signed_in: false, ..Frame::new(console, "Sign in") },
        problem,
    })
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
    // The origin also shows TLS that ends at a reverse proxy.
    let secure = if header(&headers, "origin").is_some_and(|origin| origin.starts_with("https:")) {
        "; Secure"
    } else {
        ""
    };
    Ok((
        [("set-cookie", format!("{COOKIE}={token}; Path=/; HttpOnly; SameSite=Strict{secure}"))],
        Redirect::to("/"),
    ))
}

pub(crate) async fn sign_out() -> impl IntoResponse {
    ([("set-cookie", format!("{COOKIE}=; Path=/; Max-Age=0"))], Redirect::to("/login"))
}
