//! Tests that the service exports spans according to the standard `OTEL_*` variables. One test uses a collector that
//! requires TLS.

use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
    trace_service_server::{TraceService, TraceServiceServer},
};
use proto::order::v1::order_service_client::OrderServiceClient;
use testkit::{Service, free_address, http_get, until};
use tokio::{io::AsyncWriteExt, net::TcpListener, sync::watch};
use tonic::{
    Request, Response, Status,
    transport::{Identity, Server, ServerTlsConfig},
};

use crate::{fixture::order, process::PROGRAM};

struct Collector(watch::Sender<String>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send_modify(|received| *received += &format!("{request:?}"));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Starts order-service and places an order. Returns the running service, and whether the order was traced.
async fn place(variables: &[(&str, &str)]) -> (Service, bool) {
    let (database, address) = (testkit::database(order_service::migrations()).await, free_address());
    let settings = [
        ("BREW__DATABASE__URL", database.url.as_str()),
        ("BREW__GRPC__ADDRESS", &address),
        ("BREW__ORDERS__BACKGROUND", "false"),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
    ];
    let service = Service::start(PROGRAM, &[], &[&settings, variables].concat());
    let mut client =
        until("order-service", async || OrderServiceClient::connect(format!("http://{address}")).await.ok())
            .await;
    let placed = client.place_order(order(&[("latte", 1)])).await.unwrap();
    (service, placed.metadata().contains_key("trace-id"))
}

/// Also checks that failed exports are counted in a metric, and that `OTEL_SDK_DISABLED` turns tracing off.
#[tokio::test]
async fn service_exports_spans_over_tls_only_to_a_collector_whose_certificate_it_trusts() {
    let ours = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ours.cert.pem()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (sender, received)) =
        (listener.local_addr().unwrap().to_string(), watch::channel(String::new()));
    let _installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(ours.cert.pem(), ours.signing_key.serialize_pem()));
    let collector =
        Server::builder().tls_config(tls).unwrap().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(collector.serve_with_incoming(runtime::grpc::incoming(listener)));

    let trust = ("OTEL_EXPORTER_OTLP_CERTIFICATE", file.path().to_str().unwrap());
    for (name, endpoint) in [("with-scheme", &format!("https://{address}")), ("without-scheme", &address)] {
        let _service =
            place(&[("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint), ("OTEL_SERVICE_NAME", name), trust]).await;
        until(name, async || received.borrow().contains(name).then_some(())).await;
    }

    let (endpoint, admin) = (("OTEL_EXPORTER_OTLP_ENDPOINT", address.as_str()), free_address());
    assert!(!place(&[endpoint, ("OTEL_SDK_DISABLED", "TRUE")]).await.1);

    let _untrusting = place(&[endpoint, ("BREW__ADMIN__ADDRESS", &admin)]).await;
    until("a counted failure", async || {
        let metrics = http_get(&admin, "/metrics").await?;
        metrics
            .lines()
            .any(|line| line.starts_with("brew_span_export_failures_total") && !line.ends_with(" 0"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn service_exports_its_buffered_spans_even_if_graceful_shutdown_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (endpoint, (sender, received)) =
        (format!("http://{}", listener.local_addr().unwrap()), watch::channel(String::new()));
    let collector = Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(collector.serve_with_incoming(runtime::grpc::incoming(listener)));
    let admin = free_address();
    let (service, _) = place(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
        ("OTEL_BSP_SCHEDULE_DELAY", "3600000"),
        ("BREW__ADMIN__ADDRESS", &admin),
    ])
    .await;
    // Leave this HTTP request unfinished, so that the graceful shutdown waits for the request and times out.
    let mut unfinished = tokio::net::TcpStream::connect(&admin).await.unwrap();
    unfinished.write_all(b"GET /livez HTTP/1.1\r\n").await.unwrap();
    http_get(&admin, "/livez").await.unwrap();

    service.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(service.ended().await.success());
    assert!(received.borrow().contains("PlaceOrder"));
}
