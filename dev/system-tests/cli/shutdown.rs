//! Every service must exit promptly on SIGTERM, even if Postgres, Kafka and the trace collector do not respond.

use std::{path::Path, time::Duration};

use nix::sys::signal::Signal;
use testkit::{Proxy, Service, free_address, http_get, until};

use crate::harness::BREW;

const GRACE: Duration = Duration::from_secs(6);

/// Starts `program`, and gives it `dependency` as the address of Postgres, Kafka and the trace collector. Then sends
/// SIGTERM, and asserts that the program exits successfully within `GRACE`.
async fn stop(program: &str, dependency: &str) {
    let (url, http) = (format!("postgres://brew@{dependency}/brew"), format!("http://{dependency}"));
    let (admin, grace) = (free_address(), GRACE.as_millis().to_string());
    let (database, kafka) = (("BREW__DATABASE__URL", url.as_str()), ("BREW__KAFKA__BROKERS", dependency));
    let mut settings = match program {
        "outbox-publisher" => vec![("BREW__SOURCES__SHOP__URL", url.as_str()), kafka],
        "payment-gateway" => vec![database, ("BREW__HTTP__ADDRESS", "127.0.0.1:0")],
        _ => vec![database, kafka, ("BREW__GRPC__ADDRESS", "127.0.0.1:0")],
    };
    settings.extend([
        ("BREW__ADMIN__ADDRESS", admin.as_str()),
        ("BREW__DRAIN_GRACE_MS", &grace),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &http),
    ]);
    let service = Service::start(Path::new(BREW).with_file_name(program).to_str().unwrap(), &[], &settings);
    until("the admin port", async || http_get(&admin, "/livez").await).await;

    service.signal(Signal::SIGTERM);
    let status = tokio::time::timeout(GRACE, service.ended()).await;
    assert!(status.as_ref().is_ok_and(|status| status.success()), "{program}: {status:?}");
}

#[tokio::test]
async fn every_service_shuts_down_in_time_even_if_its_dependencies_are_down() {
    // A proxy without a target accepts connections and never responds.
    let frozen = Proxy::start().await;
    let programs =
        ["order-service", "inventory-service", "payment-service", "payment-gateway", "outbox-publisher"];
    for dependency in [frozen.address.to_string(), free_address()] {
        futures::future::join_all(programs.map(|program| stop(program, &dependency))).await;
    }
}
