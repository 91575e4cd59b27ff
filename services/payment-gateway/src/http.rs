//! The simulated provider's HTTP API.
//!
//! `POST /v1/{authorize|capture|void|refund}` performs an operation and requires an `Idempotency-Key` header.
//! `GET /v1/references/{reference}` lists the authorizations for a reference. Brew uses the order id as the reference.

use std::{sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{MatchedPath, Path, Request, State},
    http::{HeaderMap, StatusCode},
    middleware::{self, Next},
    response::Response,
    routing::{get, post},
};
use sea_orm::{DatabaseConnection, DbErr};
use serde_json::{Value, json};
use telemetry::rpc;
use tracing::Instrument;

use crate::{
    fault_injection::{self, Fault},
    rules::{Answer, Payload},
    settings::Misbehave,
    store::{self, Refusal},
};

pub(crate) struct Gateway {
    pub(crate) db: DatabaseConnection,
    pub(crate) misbehave: Misbehave,
}

type Reply = (StatusCode, Json<Value>);

pub(crate) fn routes(gateway: Gateway) -> Router {
    Router::new()
        .route("/v1/{operation}", post(perform))
        .route("/v1/references/{reference}", get(look_up))
        .layer(middleware::from_fn(traced))
        .with_state(Arc::new(gateway))
}

async fn traced(route: MatchedPath, request: Request, next: Next) -> Response {
    let span = rpc::http_served(request.method().as_str(), route.as_str(), request.headers());
    let response = next.run(request).instrument(span.clone()).await;
    rpc::http_ended(&span, response.status().as_u16(), true);
    response
}

async fn perform(
    State(gateway): State<Arc<Gateway>>,
    Path(operation): Path<String>,
    headers: HeaderMap,
    Json(payload): Json<Payload>,
) -> Reply {
    if !["authorize", "capture", "void", "refund"].contains(&operation.as_str()) {
        return reply((404, json!({"error": "no such operation"})));
    }
    let Some(key) =
        headers.get("idempotency-key").and_then(|key| key.to_str().ok()).filter(|key| !key.is_empty())
    else {
        return reply((400, json!({"error": "Idempotency-Key is missing"})));
    };
    match answer(&gateway, &operation, key, &payload).await {
        Ok(answer) => reply(answer),
        Err(Refusal::KeyReused) => reply((422, json!({"error": "the key was used with another body"}))),
        Err(Refusal::InFlight) => reply((409, json!({"error": "in_flight"}))),
        Err(Refusal::Database(error)) => unavailable(&error),
    }
}

async fn answer(gateway: &Gateway, operation: &str, key: &str, payload: &Payload) -> Result<Answer, Refusal> {
    let found = store::authorization(&gateway.db, payload).await?;
    let token = found.as_ref().map_or(&payload.token, |found| &found.token);
    if let Some(delay) = fault_injection::delay(token) {
        tokio::time::sleep(delay).await;
    }
    let percent = gateway.misbehave.percent;
    let mut fault = fault_injection::decide(token, key, 1, percent);
    // Counting an attempt costs a database commit, so count it only if a simulated fault may be injected.
    if percent > 0 || fault != Fault::None {
        fault = fault_injection::decide(token, key, store::count_attempt(&gateway.db, key).await?, percent);
    }
    let perform = store::perform(&gateway.db, operation, key, payload, found);
    let hang = Duration::from_millis(gateway.misbehave.hang_ms);
    let failed = (500, json!({"error": "internal"}));
    match fault {
        Fault::None => perform.await,
        Fault::Slow => {
            tokio::time::sleep(Duration::from_millis(gateway.misbehave.slow_ms)).await;
            perform.await
        }
        Fault::Hang => {
            tokio::time::sleep(hang).await;
            Ok(failed)
        }
        Fault::LoseReply => {
            perform.await?;
            tokio::time::sleep(hang).await;
            Ok(failed)
        }
        Fault::FailBefore => Ok(failed),
        Fault::FailAfter => {
            perform.await?;
            Ok(failed)
        }
        Fault::TooManyRequests => Ok((429, json!({"error": "too_many"}))),
    }
}

async fn look_up(State(gateway): State<Arc<Gateway>>, Path(reference): Path<String>) -> Reply {
    match store::look_up(&gateway.db, &reference).await {
        Ok(found) => reply((200, json!({"authorizations": found}))),
        Err(error) => unavailable(&error),
    }
}

fn unavailable(error: &DbErr) -> Reply {
    tracing::warn!(error = %database::reason(error), "database query failed");
    reply((503, json!({"error": "unavailable"})))
}

fn reply((status, body): Answer) -> Reply {
    (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), Json(body))
}
