//! The HTTP client for the payment provider, and the classification of its responses.

use std::time::Duration;

use reqwest::StatusCode;
use runtime::seeded::{Bug, seeded};
use serde::Deserialize;
use telemetry::{rpc, spans};
use tracing::Instrument;
use uuid::Uuid;

use crate::{
    domain::{Operation, Outcome},
    store::calls::{Call, Leased},
};

#[derive(Clone)]
pub(crate) struct Gateway {
    client: reqwest::Client,
    url: String,
    /// The provider's host name. Spans record it instead of the full URL, which may contain a password.
    host: String,
    key_retention: Duration,
}

/// The result of one attempt at a provider call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The provider definitely executed or refused the operation.
    Settled(Outcome),
    /// There was no response, or it does not show whether the operation ran. The call is retried later.
    Unclear(String),
    /// The credentials do not permit this call, though they may permit others. The call is retried later.
    Denied(String),
    /// The provider returned an unexpected error that a retry would not fix. An operator must resolve the call.
    Unexpected(String),
    /// The order is cancelled, and the provider has no authorization for it.
    NotNeeded,
}

#[derive(Deserialize)]
struct Body {
    authorization_id: Option<Uuid>,
    status: Option<String>,
    error: Option<String>,
}

#[derive(Deserialize)]
struct LookupResponse {
    authorizations: Vec<Authorization>,
}

#[derive(Deserialize)]
struct Authorization {
    authorization_id: Uuid,
    status: String,
    amount_minor: Option<i64>,
    currency: Option<String>,
}

impl Answer {
    /// Returns the value of the `outcome` label of the metric `brew_gateway_call_seconds`.
    pub(crate) fn outcome(&self) -> &'static str {
        match self {
            Self::Settled(_) | Self::NotNeeded => "settled",
            Self::Unclear(_) | Self::Denied(_) => "unclear",
            Self::Unexpected(_) => "senseless",
        }
    }
}

impl Gateway {
    pub(crate) fn new(url: &str, timeout: Duration, key_retention: Duration) -> Result<Self, reqwest::Error> {
        let client = telemetry::proxy::client_for(url).timeout(timeout).build()?;
        let host = reqwest::Url::parse(url).ok().and_then(|url| Some(url.host_str()?.to_owned()));
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { client, url, host: host.unwrap_or_default(), key_retention })
    }

    /// Sends `call`, unless the provider has executed it already. The idempotency key normally prevents a second
    /// execution. The key is not enough in two cases: this service's database was restored (`ask_provider` is set), or
    /// the provider may have expired the key. In both cases, this method first queries the provider to see whether the
    /// operation has already run.
    pub(crate) async fn execute(&self, Leased { call, ask_provider, is_cancelled }: &Leased) -> Answer {
        let is_unwanted = *is_cancelled && call.operation == Operation::Authorize && call.attempts == 1;
        let key_may_have_expired = call.attempts > 1 && call.age > self.key_retention;
        if !ask_provider && !key_may_have_expired {
            return self.post(call, *is_cancelled).await;
        }
        let known = match self.look_up(call).await {
            Ok(Some(known)) => known,
            Ok(None) if is_unwanted => return Answer::NotNeeded,
            Ok(None) => return self.post(call, *is_cancelled).await,
            Err(why) => return Answer::Unclear(why),
        };
        match outcome_in(&known.status, call.operation, *is_cancelled, known.authorization_id) {
            Some(outcome) => Answer::Settled(outcome),
            None if call.authorization_id().is_some() => self.post(call, *is_cancelled).await,
            None => self.post(&call.with_authorization(known.authorization_id), *is_cancelled).await,
        }
    }

    async fn post(&self, call: &Call, is_cancelled: bool) -> Answer {
        // Only tests switch this bug on.
        if seeded(Bug::BelievesCapture) && call.operation == Operation::Capture {
            return Answer::Settled(Outcome::Done(Uuid::nil()));
        }
        let path = format!("/v1/{}", call.operation.as_str());
        let url = format!("{}{path}", self.url);
        let request = |key: &str| self.client.post(&url).header("Idempotency-Key", key).json(&call.request);
        // Only tests switch this bug on.
        if seeded(Bug::NewKeyPerTry) {
            // The bug shows only after a lost reply, and random faults do not guarantee one.
            let _lost_reply = request(&Uuid::new_v4().to_string()).send().await;
        }
        let answer = match self.send("POST", &path, request(&call.idempotency_key)).await {
            Ok(answer) => answer,
            Err(error) => return Answer::Unclear(self.describe(error)),
        };
        let status = answer.status();
        match answer.json::<Body>().await {
            Ok(body) => classify(call, is_cancelled, status, body),
            Err(error) => Answer::Unclear(self.describe(error)),
        }
    }

    /// Sends `request` in the current trace. `template` is the request's path with placeholders instead of ids, and is
    /// used in the span's name.
    async fn send(
        &self,
        method: &'static str,
        template: &str,
        mut request: reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, reqwest::Error> {
        let span = rpc::http_call(method, template, &self.host);
        for (name, value) in rpc::headers(&span) {
            request = request.header(name, value);
        }
        let sent = request.send().instrument(span.clone()).await;
        match &sent {
            Ok(answer) => rpc::http_ended(&span, answer.status().as_u16(), false),
            Err(error) => spans::failed(&span, if error.is_timeout() { "timeout" } else { "connection" }),
        }
        sent
    }

    /// Operators read this text, and the URL may hold a password.
    fn describe(&self, error: reqwest::Error) -> String {
        format!("{}: {}", self.host, telemetry::chain(&error.without_url()))
    }

    /// Queries the provider for the authorization that `call` refers to. If `call` has no authorization id, fetches the
    /// order's newest authorization with the same amount and currency.
    async fn look_up(&self, call: &Call) -> Result<Option<Authorization>, String> {
        let request = self.client.get(format!("{}/v1/references/{}", self.url, call.order_id));
        let answer = self.send("GET", "/v1/references/{reference}", request).await;
        let answer = answer.map_err(|error| self.describe(error))?;
        let found: LookupResponse = answer.json().await.map_err(|error| self.describe(error))?;
        let is_ours = |known: &Authorization| match call.authorization_id() {
            Some(id) => id == known.authorization_id,
            None => {
                known.amount_minor.is_none_or(|amount| call.request["amount_minor"] == amount)
                    && known.currency.as_deref().is_none_or(|currency| call.request["currency"] == currency)
            }
        };
        Ok(found.authorizations.into_iter().rfind(is_ours))
    }
}

/// Returns the outcome of `operation`, if the provider's `status` of the authorization `id` decides it. This one table
/// judges both a lookup and a refused call. Without an outcome, the call is sent, or set aside if it was refused.
fn outcome_in(status: &str, operation: Operation, is_cancelled: bool, id: Uuid) -> Option<Outcome> {
    match (operation, status) {
        // The next call finds out what has become of the hold since.
        (Operation::Authorize, _) => Some(Outcome::Done(id)),
        (Operation::Capture, "captured") => Some(Outcome::Done(id)),
        // An order that is not cancelled would be served for nothing.
        (Operation::Capture, "refunded") if is_cancelled => Some(Outcome::Done(id)),
        (Operation::Capture, "voided") => Some(Outcome::Refused("authorization_voided".to_owned())),
        // The customer has their money, whichever way it went back.
        (Operation::Void | Operation::Refund, "voided" | "refunded") => Some(Outcome::Done(id)),
        (Operation::Capture | Operation::Void | Operation::Refund, _) => None,
    }
}

fn classify(call: &Call, is_cancelled: bool, status: StatusCode, body: Body) -> Answer {
    let error = body.error.unwrap_or_default();
    match (status.as_u16(), body.authorization_id) {
        (200 | 201, Some(id)) => Answer::Settled(Outcome::Done(id)),
        // The provider has declined the operation, so the call is never retried. A refused void or refund needs an
        // operator, because the customer must get the money back.
        (402, _) => match call.operation {
            Operation::Authorize | Operation::Capture => Answer::Settled(Outcome::Refused(error)),
            Operation::Void | Operation::Refund => Answer::Unexpected(format!("{status}: {error}")),
        },
        (409, _) if error == "in_flight" => Answer::Unclear(error),
        // The provider has changed the authorization by itself, or has expired the key of an attempt that succeeded.
        (409, _) if let Some(found) = body.status => {
            let outcome =
                call.authorization_id().and_then(|id| outcome_in(&found, call.operation, is_cancelled, id));
            let unexpected = || Answer::Unexpected(format!("{status}: {error}, the payment is {found}"));
            outcome.map_or_else(unexpected, Answer::Settled)
        }
        (403, _) => Answer::Denied(format!("{status}: {error}")),
        // Retry the call, because these HTTP statuses do not show whether the operation ran. For example, they can come
        // from a proxy or result from wrong credentials.
        (401 | 408 | 425 | 429 | 500..=599, _) => Answer::Unclear(format!("{status}: {error}")),
        _ if error.is_empty() => Answer::Unclear(status.to_string()),
        _ => Answer::Unexpected(format!("{status}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use events::OrderId;
    use serde_json::json;

    use super::*;

    fn call(operation: Operation) -> Call {
        Call {
            order_id: OrderId(1),
            operation,
            idempotency_key: "a key".to_owned(),
            request: json!({"authorization_id": Uuid::nil()}),
            trace: std::collections::BTreeMap::new(),
            attempts: 1,
            age: Duration::ZERO,
        }
    }

    fn answer(operation: Operation, status: u16, error: Option<&str>) -> Answer {
        let body = Body { authorization_id: None, status: None, error: error.map(str::to_owned) };
        classify(&call(operation), false, StatusCode::from_u16(status).unwrap(), body)
    }

    #[test]
    fn wrong_state_needs_an_operator_only_if_the_money_is_not_where_it_belongs() {
        let judge = |operation, is_cancelled, found: &str| {
            let error = Some("wrong_state".to_owned());
            let body = Body { authorization_id: None, status: Some(found.to_owned()), error };
            match classify(&call(operation), is_cancelled, StatusCode::CONFLICT, body) {
                Answer::Settled(Outcome::Done(_)) => "done",
                Answer::Settled(Outcome::Refused(_)) => "refused",
                Answer::Unexpected(_) => "operator",
                other => panic!("{other:?}"),
            }
        };
        let statuses = ["authorized", "captured", "voided", "refunded", "disputed"];

        for (operation, is_cancelled, expected) in [
            (Operation::Capture, true, ["operator", "done", "refused", "done", "operator"]),
            (Operation::Capture, false, ["operator", "done", "refused", "operator", "operator"]),
            (Operation::Void, false, ["operator", "operator", "done", "done", "operator"]),
            (Operation::Refund, false, ["operator", "operator", "done", "done", "operator"]),
        ] {
            assert_eq!(
                statuses.map(|found| judge(operation, is_cancelled, found)),
                expected,
                "{operation:?}"
            );
        }
    }

    #[test]
    fn provider_call_is_retried_only_after_an_inconclusive_response_or_http_403() {
        assert!(matches!(answer(Operation::Refund, 403, Some("no")), Answer::Denied(_)));
        for status in [401, 408, 429, 500, 503] {
            assert!(matches!(answer(Operation::Refund, status, Some("no")), Answer::Unclear(_)), "{status}");
        }
        assert!(
            matches!(answer(Operation::Refund, 404, None), Answer::Unclear(_)),
            "a 404 without an error may come from a proxy"
        );
        assert!(matches!(
            answer(Operation::Refund, 404, Some("no such authorization")),
            Answer::Unexpected(_)
        ));
        assert_eq!(
            answer(Operation::Capture, 402, Some("card_declined")),
            Answer::Settled(Outcome::Refused("card_declined".to_owned()))
        );
        assert!(matches!(answer(Operation::Refund, 402, Some("too late")), Answer::Unexpected(_)));
    }

    #[tokio::test]
    async fn failed_request_names_the_host_and_the_cause_but_no_password() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://shop:secret@{}", silent.local_addr().unwrap());
        let gateway = Gateway::new(&url, Duration::from_millis(50), Duration::MAX).unwrap();

        let text = gateway.describe(gateway.client.get(&url).send().await.unwrap_err());
        assert!(text.starts_with("127.0.0.1: ") && text.ends_with("timed out"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}
