//! What the provider answers to a request. These rules do no I/O.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use uuid::Uuid;

use crate::mischief;

/// A request body. Stored fingerprints depend on the names and the order of these fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ask {
    pub(crate) reference: String,
    pub(crate) amount_minor: i64,
    pub(crate) currency: String,
    #[serde(default)]
    pub(crate) token: String,
    /// Required by every operation except `authorize`.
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

/// The status that a successful request gives an authorization.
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

/// Returns the change, or the answer that refuses it. `found` is the authorization that `ask` names.
pub(crate) fn decide(operation: &str, ask: &Ask, found: Option<&Authorization>) -> Result<Change, Answer> {
    let error = |code, text: &str| (code, json!({"error": text}));
    let known_currency =
        ask.currency.len() == 3 && ask.currency.bytes().all(|byte| byte.is_ascii_uppercase());
    if ask.amount_minor <= 0 || !known_currency || ask.reference.is_empty() {
        return Err(error(400, "amount_minor, currency or reference is invalid"));
    }
    let unless_declined = |token, change| match mischief::declined(operation, token, ask.amount_minor) {
        Some(reason) => Err(error(402, reason)),
        None => Ok(change),
    };
    let (from, to) = match operation {
        // Ids that ascend keep the inserts on the last pages of the index.
        "authorize" => {
            return unless_declined(&ask.token, Change { id: Uuid::now_v7(), status: "authorized" });
        }
        "capture" => ("authorized", "captured"),
        "void" => ("authorized", "voided"),
        _ => ("captured", "refunded"),
    };
    let id = ask.authorization_id.ok_or_else(|| error(400, "authorization_id is missing"))?;
    let found = found.ok_or_else(|| error(404, "no such authorization"))?;
    if (found.amount_minor, &found.currency) != (ask.amount_minor, &ask.currency) {
        return Err(error(400, "the amount differs from the authorized amount"));
    }
    if found.status != from {
        return Err((409, json!({"error": "wrong_state", "status": found.status})));
    }
    unless_declined(&found.token, Change { id, status: to })
}
