//! Compares an outbox row's payload with a Kafka record's value, without transferring the payload.

use sha2::{Digest, Sha256};

use crate::spool::hash;

/// The SHA-256 of the value that a row's Kafka record must have. A query names it `{value_digest}`.
const OF_ROW: &str = r#"
    sha256(case
        when headers ->> 'outbox-binary-content-type' is null then convert_to(payload::text, 'UTF8')
        when payload = 'null' then ''
        when payload::text ~ '^"[A-Za-z0-9+/]*={0,2}"$' and length(payload::text) % 4 = 2
            then decode(payload #>> '{}', 'base64')
        else convert_to(payload::text, 'UTF8')
    end)"#;

/// Identifies a record's value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(crate) struct ValueDigest(u64);

impl ValueDigest {
    /// Replaces `{value_digest}` in a query of the outbox table.
    pub(crate) fn expand(sql: &str) -> String {
        sql.replace("{value_digest}", OF_ROW)
    }

    /// `column` is a value of `{value_digest}`.
    pub(crate) fn of_row(column: &[u8]) -> Self {
        Self(hash(column))
    }

    pub(crate) fn of_record(value: &[u8]) -> Self {
        Self::of_row(&Sha256::digest(value))
    }
}
