//! The simulated provider's tables: authorizations, the ledger, and the stored response for each idempotency key.

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, FromQueryResult, Statement, Value};
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};

use crate::rules::{Answer, Authorization, Change, Payload, decide};

/// Stores the response to a request, the resulting change to the authorization, and the ledger entry. $5 is the
/// authorization's id, and $6 is the status that the caller read earlier. If that status has since changed, the query
/// stores nothing and returns no row. The same applies if the idempotency key already has a response.
const RECORD: &str = "
    with answered as (
        insert into answers (idempotency_key, fingerprint, status, body)
        select $1, $2, $3, $4
         where $6::text is null or $6 = (select status from authorizations where id = $5 for update)
            on conflict do nothing
        returning idempotency_key),
    changed as (
        insert into authorizations (id, status, reference, amount_minor, currency, token)
        select $7, $8, $9, $10, $11, $12 from answered where $7::uuid is not null
            on conflict (id) do update set status = excluded.status
        returning id),
    booked as (
        insert into ledger (operation, authorization_id, reference, amount_minor, currency, idempotency_key)
        select $13, id, $9, $10, $11, $1 from changed)
    select idempotency_key from answered";

/// The reason why [`perform`] could neither perform a request nor return its stored response.
pub(crate) enum Refusal {
    /// The idempotency key was used with a different body.
    KeyReused,
    /// A request with the same idempotency key is in progress.
    InFlight,
    Database(DbErr),
}

impl From<DbErr> for Refusal {
    fn from(error: DbErr) -> Self {
        match database::failure(&error) {
            database::Failure::Conflict => Self::InFlight,
            database::Failure::Unavailable | database::Failure::Data => Self::Database(error),
        }
    }
}

/// Increments the number of attempts for the idempotency key `key`, and returns the new number. Failed requests count
/// as attempts too.
pub(crate) async fn count_attempt(db: &DatabaseConnection, key: &str) -> Result<i64, DbErr> {
    let sql = "insert into attempts (idempotency_key, count) values ($1, 1)
               on conflict (idempotency_key) do update set count = attempts.count + 1 returning count";
    let row = db.query_one_raw(statement(sql, [key.into()])).await?;
    row.map_or(Ok(1), |row| row.try_get_by_index::<i32>(0).map(i64::from))
}

/// Returns the authorization that `payload` refers to.
pub(crate) async fn authorization(
    db: &DatabaseConnection,
    payload: &Payload,
) -> Result<Option<Authorization>, DbErr> {
    let Some(id) = payload.authorization_id else { return Ok(None) };
    let sql = "select status, amount_minor, currency, token from authorizations where id = $1";
    Authorization::find_by_statement(statement(sql, [id.into()])).one(db).await
}

/// Performs `operation` once per `key`. A request with the same key and body gets the stored response.
pub(crate) async fn perform(
    db: &DatabaseConnection,
    operation: &str,
    key: &str,
    payload: &Payload,
    mut found: Option<Authorization>,
) -> Result<Answer, Refusal> {
    let bytes = serde_json::to_vec(&(operation, payload)).map_err(|error| DbErr::Json(error.to_string()))?;
    let fingerprint = Sha256::digest(bytes).to_vec();
    loop {
        let decision = decide(operation, payload, found.as_ref());
        let (code, body) = decision.as_ref().map_or_else(Answer::clone, Change::answer);
        let (id, status) = decision.ok().map(|change| (change.id, change.status)).unzip();
        let values = [
            key.into(),
            fingerprint.clone().into(),
            i32::from(code).into(),
            body.clone().into(),
            payload.authorization_id.into(),
            found.map(|found| found.status).into(),
            id.into(),
            status.into(),
            payload.reference.as_str().into(),
            payload.amount_minor.into(),
            payload.currency.as_str().into(),
            payload.token.as_str().into(),
            operation.into(),
        ];
        if db.execute_raw(statement(RECORD, values)).await?.rows_affected() > 0 {
            return Ok((code, body));
        }
        if let Some(answer) = stored_answer(db, key, &fingerprint).await? {
            return Ok(answer);
        }
        // Another request has changed the authorization's status, so reload it and decide again. The loop ends, because
        // the status changes at most twice: from authorized to captured, and from captured to refunded.
        found = authorization(db, payload).await?;
    }
}

async fn stored_answer(
    db: &DatabaseConnection,
    key: &str,
    fingerprint: &[u8],
) -> Result<Option<Answer>, Refusal> {
    let sql = "select fingerprint, status, body from answers where idempotency_key = $1";
    let Some(row) = db.query_one_raw(statement(sql, [key.into()])).await? else { return Ok(None) };
    if row.try_get::<Vec<u8>>("", "fingerprint")? != fingerprint {
        return Err(Refusal::KeyReused);
    }
    let code: i32 = row.try_get("", "status")?;
    Ok(Some((u16::try_from(code).unwrap_or(500), row.try_get("", "body")?)))
}

/// Returns all authorizations for `reference`, oldest first.
pub(crate) async fn look_up(db: &DatabaseConnection, reference: &str) -> Result<Json, DbErr> {
    let sql = "select coalesce(json_agg(json_build_object('authorization_id', id, 'status', status,
                      'amount_minor', amount_minor, 'currency', currency) order by created_at), '[]')
                 from authorizations where reference = $1";
    let row = db.query_one_raw(statement(sql, [reference.into()])).await?;
    row.map_or(Ok(json!([])), |row| row.try_get_by_index(0))
}

fn statement(sql: &str, values: impl IntoIterator<Item = Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, values)
}
