//! The rules that decide the provider's response to a request. They do no I/O.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use uuid::Uuid;

use crate::fault_injection::declined;

/// A request body. Do not rename or reorder these fields: a hash of the serialized body is stored with each idempotency
/// key, and retries must produce the same hash.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Payload {
    pub(crate) reference: String,
    pub(crate) amount_minor: i64,
    pub(crate) currency: String,
    #[serde(default)]
    pub(crate) token: String,
    /// The authorization to act on. Every operation except `authorize` requires it.
    #[serde(default)]
    pub(crate) authorization_id: Option<Uuid>,
}

/// An HTTP status and body.
pub(crate) type Answer = (u16, Json);

#[derive(sea_orm::FromQueryResult)]
pub(crate) struct Authorization {
    pub(crate) status: String,
    amount_minor: i64,
    currency: String,
    pub(crate) token: String,
}

/// The effect of a successful request: the authorization `id` gets the status `status`.
pub(crate) struct Change {
    pub(crate) id: Uuid,
    pub(crate) status: &'static str,
}

impl Change {
    pub(crate) fn answer(&self) -> Answer {
        let code = if self.status == "authorized" { 201 } else { 200 };
        (code, json!({"authorization_id": self.id, "status": self.status}))
    }
}

/// Decides the outcome of `operation`. Returns the change to the authorization, or the error response if the request is
/// refused. `found` is the authorization that `payload` refers to.
pub(crate) fn decide(
    operation: &str,
    payload: &Payload,
    found: Option<&Authorization>,
) -> Result<Change, Answer> {
    let error = |code, text: &str| (code, json!({"error": text}));
    let known_currency =
        payload.currency.len() == 3 && payload.currency.bytes().all(|byte| byte.is_ascii_uppercase());
    if payload.amount_minor <= 0 || !known_currency || payload.reference.is_empty() {
        return Err(error(400, "amount_minor, currency or reference is invalid"));
    }
    let unless_declined = |token, change| match declined(operation, token, payload.amount_minor) {
        Some(reason) => Err(error(402, reason)),
        None => Ok(change),
    };
    let (from, to) = match operation {
        // Use a time-ordered UUID (v7), so that inserts touch only the last pages of the primary key's index.
        "authorize" => {
            return unless_declined(&payload.token, Change { id: Uuid::now_v7(), status: "authorized" });
        }
        "capture" => ("authorized", "captured"),
        "void" => ("authorized", "voided"),
        _ => ("captured", "refunded"),
    };
    let id = payload.authorization_id.ok_or_else(|| error(400, "authorization_id is missing"))?;
    let found = found.ok_or_else(|| error(404, "no such authorization"))?;
    if (found.amount_minor, &found.currency) != (payload.amount_minor, &payload.currency) {
        return Err(error(400, "the amount differs from the authorized amount"));
    }
    if found.status != from {
        return Err((409, json!({"error": "wrong_state", "status": found.status})));
    }
    unless_declined(&found.token, Change { id, status: to })
}
