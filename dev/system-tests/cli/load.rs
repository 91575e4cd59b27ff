//! `brewctl load` loses a server during its run.

use std::path::Path;

use testkit::{Proxy, Service, TestDatabase, until};
use tokio::net::TcpStream;

use crate::harness::{BREW, Lab};

/// An order-service behind a proxy. It accepts orders, but never finishes them.
struct OrderService {
    database: TestDatabase,
    proxy: Proxy,
    process: Service,
}

impl OrderService {
    async fn start(lab: &Lab) -> Self {
        lab.brew("local up").await;
        lab.brew("lab db-init").await;
        let database = lab.shop_database("order_service");

        let address = testkit::free_address();
        let settings = [
            ("BREW__DATABASE__URL", database.url.as_str()),
            ("BREW__GRPC__ADDRESS", &address),
            ("BREW__ORDERS__BACKGROUND", "false"),
        ];
        let program = Path::new(BREW).with_file_name("order-service");
        let process = Service::start(program.to_str().unwrap(), &[], &settings);
        until("order-service", async || TcpStream::connect(&address).await.ok()).await;

        let proxy = Proxy::start().await;
        proxy.lead_to(&address);
        Self { database, proxy, process }
    }

    fn load_command(&self, flags: &str) -> String {
        format!("load --order-service http://{} --rate 5 {flags}", self.proxy.address)
    }

    async fn orders(&self) -> i64 {
        self.database.number("select count(*) from orders").await
    }

    async fn await_first_order(&self) {
        until("an order", async || (self.orders().await > 0).then_some(())).await;
    }

    async fn stop(self, lab: &Lab) {
        drop(self.process);
        lab.brew("local reset").await;
    }
}

#[tokio::test]
async fn load_places_every_order_once_when_its_connection_goes_silent() {
    let lab = &Lab::for_shop().await;
    let service = OrderService::start(lab).await;
    let command = service.load_command("--duration 10s --no-verify --json");

    let (report, ()) = tokio::join!(lab.brew(&command), async {
        service.await_first_order().await;
        service.proxy.lose_connections();
    });

    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["accepted"], 50, "{report}");
    assert_eq!(service.orders().await, 50);
    assert!(service.proxy.connections() > 1);
    service.stop(lab).await;
}

#[tokio::test]
async fn load_names_the_postgres_server_that_it_lost() {
    let lab = &Lab::for_shop().await;
    let service = OrderService::start(lab).await;
    let command = service.load_command("--duration 1s");
    let disconnect = "select pg_terminate_backend(pid) from pg_stat_activity
                       where datname = current_database() and application_name = 'brew'";

    let ((code, _, stderr), ()) = tokio::join!(lab.try_brew(&command, None), async {
        service.await_first_order().await;
        service.database.execute(disconnect).await;
    });

    assert_eq!(code, Some(1), "{stderr}");
    let expected = format!("a request to Postgres at {} failed", testkit::server_of(&lab.database));
    assert!(stderr.contains(&expected), "{stderr}");
    service.stop(lab).await;
}
