//! The provider's API.
//!
//! `POST /v1/{authorize|capture|void|refund}` with `Idempotency-Key`; `GET /v1/references/{reference}`.

use std::{sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{MatchedPath, Path, Request, State},
    http::{HeaderMap, StatusCode},
    middleware::{self, Next},
    response::Response,
    routing::{get, post},
};
use sea_orm::DatabaseConnection;
use serde_json::{Value, json};
use telemetry::rpc;
use tracing::Instrument;

use crate::{
    books::{self, Refusal},
    mischief::{self, Mischief},
    rules::{Answer, Ask},
    settings::Misbehave,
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
    Json(ask): Json<Ask>,
) -> Reply {
    if !["authorize", "capture", "void", "refund"].contains(&operation.as_str()) {
        return reply((404, json!({"error": "no such operation"})));
    }
    let Some(key) =
        headers.get("idempotency-key").and_then(|key| key.to_str().ok()).filter(|key| !key.is_empty())
    else {
        return reply((400, json!({"error": "Idempotency-Key is missing"})));
    };
    match answer(&gateway, &operation, key, &ask).await {
        Ok(answer) => reply(answer),
        Err(Refusal::OtherBody) => reply((422, json!({"error": "the key was used with another body"}))),
        Err(Refusal::InFlight) => reply((409, json!({"error": "in_flight"}))),
        Err(Refusal::Database(error)) => {
            tracing::warn!(%error, "database query failed");
            reply((503, json!({"error": "unavailable"})))
        }
    }
}

async fn answer(gateway: &Gateway, operation: &str, key: &str, ask: &Ask) -> Result<Answer, Refusal> {
    let found = books::authorization(&gateway.db, ask).await?;
    let token = found.as_ref().map_or(&ask.token, |found| &found.token);
    if let Some(delay) = mischief::delay(token) {
        tokio::time::sleep(delay).await;
    }
    let percent = gateway.misbehave.percent;
    let mut fault = mischief::decide(token, key, 1, percent);
    // Counting attempts costs a commit, so it is done only if a fault is possible.
    if percent > 0 || fault != Mischief::None {
        fault = mischief::decide(token, key, books::attempt(&gateway.db, key).await?, percent);
    }
    let perform = books::perform(&gateway.db, operation, key, ask, found);
    let hang = Duration::from_millis(gateway.misbehave.hang_ms);
    let failed = (500, json!({"error": "internal"}));
    match fault {
        Mischief::None => perform.await,
        Mischief::Slow => {
            tokio::time::sleep(Duration::from_millis(gateway.misbehave.slow_ms)).await;
            perform.await
        }
        Mischief::Hang => {
            tokio::time::sleep(hang).await;
            Ok(failed)
        }
        Mischief::LoseReply => {
            perform.await?;
            tokio::time::sleep(hang).await;
            Ok(failed)
        }
        Mischief::FailBefore => Ok(failed),
        Mischief::FailAfter => {
            perform.await?;
            Ok(failed)
        }
        Mischief::TooMany => Ok((429, json!({"error": "too_many"}))),
    }
}

async fn look_up(State(gateway): State<Arc<Gateway>>, Path(reference): Path<String>) -> Reply {
    match books::look_up(&gateway.db, &reference).await {
        Ok(found) => reply((200, json!({"authorizations": found}))),
        Err(error) => {
            tracing::warn!(%error, "database query failed");
            reply((503, json!({"error": "unavailable"})))
        }
    }
}

fn reply((status, body): Answer) -> Reply {
    (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), Json(body))
}
