//! Lists every route with its audience.

use std::sync::Arc;

use auth::Denied;
use axum::{
    Router,
    handler::Handler,
    middleware::from_fn_with_state,
    routing::{self, MethodRouter},
};

use crate::{
    api, metrics,
    middleware::{
        self,
        Audience::{self, Anyone, Customers, Operators},
    },
    pages::{self, actions, audit, browse, control, failures, find, health, login, pipeline, timers},
    problem::Problem,
    shop,
    state::{App, Console},
};

fn routes() -> Vec<Route> {
    vec![
        get("/", Operators, pipeline::page),
        get("/events", Operators, pipeline::events),
        get("/shop", Operators, shop::pages::page),
        post("/shop", Operators, shop::pages::place),
        get("/shop/{id}", Operators, shop::pages::order),
        get("/shop/{id}/events", Operators, shop::pages::events),
        get("/browse", Operators, browse::page),
        get("/browse/tail", Operators, browse::tail),
        get("/browse/events", Operators, browse::events),
        get("/find", Operators, find::page),
        get("/failures", Operators, failures::page),
        get("/failures/events", Operators, failures::events),
        post("/actions/confirm", Operators, actions::confirm),
        post("/actions", Operators, actions::on_selection),
        post("/failures/outbox", Operators, actions::on_outbox),
        post("/failures/consumer", Operators, control::submit),
        get("/timers", Operators, timers::page),
        post("/timers/cancel", Operators, timers::cancel),
        get("/health", Operators, health::page),
        get("/health/events", Operators, health::events),
        post("/health/verify", Operators, health::verify),
        get("/audit", Operators, audit::page),
        #[cfg(feature = "lab")]
        get("/lab", Operators, pages::lab::page),
        #[cfg(feature = "lab")]
        post("/lab/{step}", Operators, pages::lab::run),
        get("/metrics", Operators, metrics::page),
        get("/api/v1/outboxes", Operators, api::list_outboxes),
        get("/api/v1/events", Operators, api::list_events),
        get("/api/v1/failures", Operators, api::list_failures),
        post("/api/v1/actions", Operators, api::perform_action),
        get("/api/v1/orders", Customers, shop::api::list_orders),
        post("/api/v1/orders", Customers, shop::api::place_order),
        get("/api/v1/orders/{id}", Customers, shop::api::get_order),
        post("/api/v1/orders/{id}/cancel", Customers, shop::api::cancel_order),
        get("/api/v1/openapi.json", Anyone, api::document),
        get("/login", Anyone, login::page),
        post("/login", Anyone, login::sign_in),
        post("/logout", Anyone, login::sign_out),
        get("/assets/{name}", Anyone, pages::asset),
        get("/readyz", Anyone, readiness),
    ]
}

async fn readiness(console: App) -> Result<&'static str, Problem> {
    if console.options.access.guard.is_ready() { Ok("ready") } else { Err(Denied::KeysUnavailable.into()) }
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

/// Returns each route as `METHOD /path`, so that the access test can check that it covers every route.
pub fn route_names() -> Vec<String> {
    routes().iter().map(|route| format!("{} {}", route.method, route.path)).collect()
}

pub(crate) fn router(console: Arc<Console>) -> Router {
    let mut router = Router::new();
    for Route { path, audience, handler, .. } in routes() {
        let admit = from_fn_with_state((console.clone(), audience), middleware::admit);
        router = router.route(path, handler.route_layer(admit));
    }
    router
        .fallback(|| async { Problem::not_found("there is no such page") })
        .layer(from_fn_with_state(console.clone(), middleware::render_errors))
        .layer(axum::middleware::map_response(middleware::add_security_headers))
        .with_state(console)
}
