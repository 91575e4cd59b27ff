//! Sends requests to the application's handler, and classifies its answers.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use credentials::{Credential, Source};
use reqwest::{
    Certificate, Client, ClientBuilder, Method, RequestBuilder, Response, Url,
    header::{HeaderMap, HeaderValue, RETRY_AFTER},
    redirect::Policy,
};
use secrecy::{ExposeSecret, SecretString};
use telemetry::{
    Reason,
    response_body::{excerpt, read_limited},
};

use crate::{
    protocol::is_rejection,
    rules::retry::{Answer, Outcome},
    settings,
};

const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// A load balancer such as a Kubernetes Service gives a new instance only new connections. reqwest cannot limit a
/// connection's age, so the whole client is replaced.
const MAX_CLIENT_AGE: Duration = Duration::from_secs(15);

enum Token {
    None,
    Fixed(SecretString),
    Rotating(Credential),
}

pub(crate) struct Endpoint {
    client: Mutex<DatedClient>,
    url: Url,
    timeout: Duration,
    certificates: Vec<Certificate>,
    token: Token,
}

struct DatedClient {
    client: Client,
    created_at: Instant,
}

impl Endpoint {
    /// Reads certificates, so call it before any other task runs.
    pub(crate) fn new(settings: &settings::Handler) -> anyhow::Result<Self> {
        let url = Url::parse(settings.url.expose_secret())
            .ok()
            .filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.context("--url is required, and must start with http:// or https://")?;
        let timeout = Duration::from_millis(settings.timeout_ms);
        let mut certificates = Vec::new();
        if !settings.ca_file.is_empty() {
            let pem = std::fs::read(&settings.ca_file).context("handler.ca_file")?;
            certificates = Certificate::from_pem_bundle(&pem).context("handler.ca_file")?;
        }

        // A Secret that was created with `echo` ends with a newline.
        let fixed_token = settings.token.expose_secret().trim();
        ensure!(HeaderValue::from_str(fixed_token).is_ok(), "handler.token must be one line of text");
        let token = match [fixed_token, &settings.token_file, settings.token_command.expose_secret()] {
            ["", "", ""] => Token::None,
            [_, "", ""] => Token::Fixed(fixed_token.into()),
            ["", file, ""] => Token::Rotating(Credential::of(&Source::File(file.into()))),
            ["", "", line] => {
                let source =
                    Source::command(line).context("handler.token_command must have balanced quotes")?;
                Token::Rotating(Credential::of(&source))
            }
            _ => bail!("set only one of handler.token, handler.token_file and handler.token_command"),
        };

        let client = client_builder(&url, timeout, &certificates).build()?;
        let client = Mutex::new(DatedClient { client, created_at: Instant::now() });
        Ok(Self { client, url, timeout, certificates, token })
    }

    /// Requests in flight keep the old client, whose connections close after them.
    async fn client(&self) -> Client {
        let lock = || self.client.lock().unwrap_or_else(PoisonError::into_inner);
        let is_old = {
            let mut current = lock();
            let is_old = current.created_at.elapsed() > MAX_CLIENT_AGE;
            if is_old {
                current.created_at = Instant::now();
            }
            is_old
        };

        if is_old {
            // Building a client reads the system's certificates.
            let builder = client_builder(&self.url, self.timeout, &self.certificates);
            match tokio::task::spawn_blocking(|| builder.build()).await {
                Ok(Ok(client)) => lock().client = client,
                failed => {
                    tracing::warn!(?failed, "failed to replace the HTTP client; keeping its connections")
                }
            }
        }
        lock().client.clone()
    }

    /// Checks that a server answers at the URL, without sending an event. Returns the answer if it suggests that
    /// events would fail too. Many handlers that work answer OPTIONS with 404, 405 or 501.
    pub(crate) async fn probe(&self) -> anyhow::Result<Option<String>> {
        let token = self.token().await?;
        let request = self.client().await.request(Method::OPTIONS, self.url.clone());
        let response =
            Self::authorize(request, token.as_ref()).send().await.map_err(reqwest::Error::without_url)?;

        let status = response.status();
        anyhow::ensure!(
            !status.is_redirection(),
            "the handler answers {status}, and redirects are not followed"
        );
        let is_usual = status.is_success() || matches!(status.as_u16(), 404 | 405 | 501);
        Ok(if is_usual { None } else { Some(describe(response, token.as_ref()).await.text().to_owned()) })
    }

    pub(crate) async fn post(&self, headers: HeaderMap, body: Vec<u8>) -> Answer {
        let client = self.client().await;
        let started = Instant::now();
        let answer = |outcome, reason| Answer { outcome, reason, took: started.elapsed() };
        let token = match self.token().await {
            Ok(token) => token,
            Err(error) => return answer(Outcome::Unreachable, Reason::plain(error)),
        };

        // Some servers need a length even for an empty body.
        let request =
            client.post(self.url.clone()).headers(headers).header("content-length", body.len()).body(body);
        match Self::authorize(request, token.as_ref()).send().await.map_err(reqwest::Error::without_url) {
            Ok(response) => answer(classify(&response), describe(response, token.as_ref()).await),
            Err(error) if error.is_connect() || error.is_builder() => {
                answer(Outcome::Unreachable, Reason::plain(telemetry::chain(&error)))
            }
            Err(error) if error.is_timeout() => {
                answer(Outcome::TimedOut, Reason::plain(telemetry::chain(&error)))
            }
            Err(error) => answer(Outcome::Disconnected, Reason::plain(telemetry::chain(&error))),
        }
    }

    async fn token(&self) -> Result<Option<SecretString>, credentials::Error> {
        Ok(match &self.token {
            Token::None => None,
            Token::Fixed(token) => Some(token.clone()),
            Token::Rotating(credential) => Some(credential.clone().secret().await?),
        })
    }

    fn authorize(request: RequestBuilder, token: Option<&SecretString>) -> RequestBuilder {
        match token {
            Some(token) => request.bearer_auth(token.expose_secret()),
            None => request,
        }
    }
}

fn client_builder(url: &Url, timeout: Duration, certificates: &[Certificate]) -> ClientBuilder {
    // The connect timeout must be the shorter one, so that an unreachable host counts as an outage.
    telemetry::proxy::client_for(url.as_str())
        .redirect(Policy::none())
        .timeout(timeout)
        .connect_timeout(timeout / 4)
        .tls_certs_merge(certificates.to_vec())
}

fn classify(response: &Response) -> Outcome {
    match response.status().as_u16() {
        200..300 => Outcome::Success,
        413 => Outcome::TooLarge,
        _ if is_rejection(response.status()) => Outcome::Rejected,
        429 | 503 => {
            let seconds =
                response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            Outcome::Overloaded {
                retry_after: Duration::from_secs(seconds.unwrap_or(0)).min(MAX_RETRY_AFTER),
            }
        }
        502 => Outcome::BadGateway,
        // With these, a proxy reports that it stopped waiting for the application.
        408 | 504 => Outcome::TimedOut,
        _ => Outcome::Failed,
    }
}

async fn describe(mut response: Response, token: Option<&SecretString>) -> Reason {
    // A connection can be used again only after its response is read.
    let body = read_limited(&mut response).await;
    let text = excerpt(&body, response.url(), token.map(ExposeSecret::expose_secret));
    let status = format!("the handler answered {}", response.status());
    Reason::quoting(&status, format!("{status}: {text}"))
}
