//! Every route, and who may use it.

use std::sync::Arc;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    handler::Handler,
    middleware::from_fn_with_state,
    routing::{self, MethodRouter},
};

use crate::{
    Console,
    access::{
        self,
        Audience::{self, Anyone, Customers, Operators},
    },
    api,
    pages::{self, actions, audit, failures, find, lab, login, pipeline, shop},
    problem::{self, Problem},
};

const MAX_BODY_BYTES: usize = 64 * 1024;

fn routes() -> Vec<Route> {
    vec![
        get("/", Operators, pipeline::page),
        get("/events", Operators, pipeline::events),
        get("/shop", Operators, shop::page),
        post("/shop", Operators, shop::place),
        get("/shop/{id}", Operators, shop::order),
        get("/shop/{id}/events", Operators, shop::events),
        get("/find", Operators, find::page),
        get("/failures", Operators, failures::page),
        post("/failures/rows", Operators, actions::on_rows),
        post("/failures/dead-letters", Operators, actions::on_dead_letters),
        post("/failures/outbox", Operators, actions::on_outbox),
        get("/audit", Operators, audit::page),
        get("/lab", Operators, lab::page),
        post("/lab/{step}", Operators, lab::run),
        get("/api/v1/outboxes", Operators, api::list_outboxes),
        get("/api/v1/orders", Customers, api::list_orders),
        post("/api/v1/orders", Customers, api::place_order),
        get("/api/v1/orders/{id}", Customers, api::get_order),
        post("/api/v1/orders/{id}/cancel", Customers, api::cancel_order),
        get("/api/v1/openapi.json", Anyone, api::document),
        get("/login", Anyone, login::page),
        post("/login", Anyone, login::sign_in),
        post("/logout", Anyone, login::sign_out),
        get("/assets/{name}", Anyone, pages::asset),
        get("/readyz", Anyone, || async { "ready" }),
    ]
}

struct Route {
    method: &'static str,
    path: &'static str,
    audience: Audience,
    handler: MethodRouter<Arc<Console>>,
}

fn get<T: 'static>(path: &'static str, audience: Audience, handler: impl Handler<T, Arc<Console>>) -> Route {
    Route { method: "GET", path, audience, handler: routing::get(handler) }
}

fn post<T: 'static>(path: &'static str, audience: Audience, handler: impl Handler<T, Arc<Console>>) -> Route {
    Route { method: "POST", path, audience, handler: routing::post(handler) }
}

/// Each route as `METHOD /path`, so that a test can check that it covers them all.
#[doc(hidden)]
pub fn route_names() -> Vec<String> {
    routes().iter().map(|route| format!("{} {}", route.method, route.path)).collect()
}

pub(crate) fn router(console: Arc<Console>) -> Router {
    let mut router = Router::new();
    for Route { path, audience, handler, .. } in routes() {
        router = router
            .route(path, handler.route_layer(from_fn_with_state((console.clone(), audience), access::admit)));
    }
    router
        .fallback(|| async { Problem::not_found("there is no such page") })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(console.clone(), problem::render))
        .layer(axum::middleware::map_response(access::add_security_headers))
        .with_state(console)
}
