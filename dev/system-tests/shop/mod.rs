//! Runs the shop's services as processes with their default settings. The `operations`, `faults` and `mistakes` tests
//! use this module.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use nix::sys::signal::Signal;
use proto::order::v1::{OrderLine, PlaceOrderRequest, order_service_client::OrderServiceClient};
use testkit::{Service, TestDatabase, free_address, until};
use tokio::sync::{Mutex, MutexGuard};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use uuid::Uuid;

pub(crate) const BREW: &str = env!("CARGO_BIN_EXE_brew");
pub(crate) const ORDERS: &str = "order-service";
pub(crate) const INVENTORY: &str = "inventory-service";
pub(crate) const PAYMENTS: &str = "payment-service";
pub(crate) const GATEWAY: &str = "payment-gateway";
pub(crate) const PUBLISHER: &str = "outbox-publisher";

/// The shop's database and topic names are fixed, so the shared servers hold one shop at a time.
static SHARED_SERVERS: Mutex<()> = Mutex::const_new(());

pub(crate) struct Shop {
    pub(crate) admin: TestDatabase,
    pub(crate) customers: Customers,
    brokers: String,
    state: PathBuf,
    pub(crate) addresses: BTreeMap<&'static str, String>,
    processes: BTreeMap<&'static str, Service>,
    shared: Option<MutexGuard<'static, ()>>,
}

impl Shop {
    /// Opens a shop on the servers that all tests share.
    pub(crate) async fn open() -> Self {
        let shared = SHARED_SERVERS.lock().await;
        let mut shop = Self::open_on(testkit::postgres_url(), testkit::kafka().brokers).await;
        shop.shared = Some(shared);
        shop
    }

    pub(crate) async fn open_on(url: String, brokers: String) -> Self {
        let addresses: BTreeMap<_, _> =
            [ORDERS, INVENTORY, PAYMENTS, GATEWAY].map(|name| (name, free_address())).into();
        let channel = Endpoint::from_shared(format!("http://{}", addresses[ORDERS])).unwrap().connect_lazy();
        let mut shop = Self {
            admin: TestDatabase { url },
            customers: Customers(OrderServiceClient::new(channel)),
            brokers,
            state: std::env::temp_dir().join(format!("brew-shop-{}", Uuid::new_v4())),
            addresses,
            processes: BTreeMap::new(),
            shared: None,
        };
        for step in ["local up", "lab db-init", "lab topic-create"] {
            shop.brew(step).await;
        }
        for name in [GATEWAY, PUBLISHER, PAYMENTS, INVENTORY, ORDERS] {
            shop.start(name, &[]).await;
        }
        shop
    }

    pub(crate) fn database(&self, service: &str) -> TestDatabase {
        let (server, _) = self.admin.url.rsplit_once('/').unwrap();
        TestDatabase { url: format!("{server}/{}", service.replace('-', "_")) }
    }

    pub(crate) async fn execute(&self, service: &str, sql: &str) {
        self.database(service).client().await.batch_execute(sql).await.unwrap();
    }

    /// Starts or restarts a process. The environment variables in `overrides` take precedence over the ones that this
    /// method sets.
    pub(crate) async fn start(&mut self, name: &'static str, overrides: &[(&str, &str)]) {
        self.stop(name).await;
        self.processes.insert(name, self.spawn(name, overrides, Stdio::inherit()));
    }

    /// Starts one more process of a service. Dropping the result kills it.
    pub(crate) fn start_replica(&self, name: &'static str) -> Service {
        self.spawn(name, &[("BREW__GRPC__ADDRESS", "127.0.0.1:0")], Stdio::inherit())
    }

    /// Like [`Self::start`], but logs warnings to a file, and returns its path.
    pub(crate) async fn start_with_log(&mut self, name: &'static str, overrides: &[(&str, &str)]) -> PathBuf {
        self.stop(name).await;
        std::fs::create_dir_all(&self.state).unwrap();
        let path = self.state.join(format!("{name}.log"));
        let overrides = [overrides, &[("RUST_LOG", "warn")]].concat();
        self.processes.insert(name, self.spawn(name, &overrides, File::create(&path).unwrap().into()));
        path
    }

    /// Each test has its own consumer groups. In a shared group, Kafka would first wait for the sessions of the
    /// previous test's killed consumers to time out.
    pub(crate) fn group(&self, service: &str) -> String {
        format!("{service}-{}", self.addresses[service])
    }

    fn spawn(&self, name: &'static str, overrides: &[(&str, &str)], log: Stdio) -> Service {
        let url = |service| self.database(service).url;
        let mut settings = match name {
            PUBLISHER => vec![
                ("BREW__SOURCES__ORDERS__URL", url(ORDERS)),
                ("BREW__SOURCES__INVENTORY__URL", url(INVENTORY)),
                ("BREW__SOURCES__PAYMENTS__URL", url(PAYMENTS)),
            ],
            GATEWAY => vec![
                ("BREW__DATABASE__URL", url(name)),
                ("BREW__HTTP__ADDRESS", self.addresses[name].clone()),
            ],
            _ => vec![
                ("BREW__DATABASE__URL", url(name)),
                ("BREW__GRPC__ADDRESS", self.addresses[name].clone()),
                ("BREW__CONSUMER__GROUP", self.group(name)),
            ],
        };
        settings.extend((name != GATEWAY).then(|| ("BREW__KAFKA__BROKERS", self.brokers.clone())));
        settings.extend(
            (name == PAYMENTS).then(|| ("BREW__GATEWAY__URL", format!("http://{}", self.addresses[GATEWAY]))),
        );
        let peer_groups = [self.group(INVENTORY), self.group(PAYMENTS)].join(",");
        settings.extend((name == ORDERS).then_some(("BREW__ORDERS__PEER_GROUPS", peer_groups)));
        settings.push((
            "RUST_LOG",
            std::env::var("RUST_LOG").unwrap_or_else(|_| "error,librdkafka=off".to_owned()),
        ));
        let mut settings: Vec<_> = settings.iter().map(|(key, value)| (*key, value.as_str())).collect();
        settings.extend(overrides);
        Service::logging_to(log, &program(name), &settings)
    }

    /// Starts `brewctl console` on this shop, and returns the process and its address.
    pub(crate) async fn console(&self, flags: &[&str], overrides: &[(&str, &str)]) -> (Service, String) {
        let (address, orders) = (free_address(), format!("http://{}", self.addresses[ORDERS]));
        let settings = [
            ("DATABASE_URL", &*self.admin.url),
            ("KAFKA_BROKERS", &self.brokers),
            ("BREW_ORDER_SERVICE", &orders),
        ];
        let console = Service::start(
            BREW,
            &[&["console", "--listen", &address], flags].concat(),
            &[&settings, overrides].concat(),
        );
        until("the console", async || tokio::net::TcpStream::connect(&address).await.ok()).await;
        (console, address)
    }

    pub(crate) async fn stop(&mut self, name: &str) {
        if let Some(process) = self.processes.remove(name) {
            process.signal(Signal::SIGTERM);
            process.ended().await;
        }
    }

    /// Waits for the exit, because the process holds its ports until then.
    pub(crate) async fn kill(&mut self, name: &str) {
        let process = self.processes.remove(name).unwrap();
        process.signal(Signal::SIGKILL);
        process.ended().await;
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) {
        self.processes[name].signal(signal);
    }

    pub(crate) fn peak_resident_mb(&self, name: &str) -> u64 {
        self.processes[name].peak_resident_mb()
    }

    fn command(&self, arguments: &str) -> std::process::Command {
        let mut command = std::process::Command::new(program("brew"));
        command
            .args(arguments.split(' '))
            .env("BREW_STATE", &self.state)
            .env("DATABASE_URL", &self.admin.url)
            .env("KAFKA_BROKERS", &self.brokers)
            .env("BREW_ORDER_SERVICE", format!("http://{}", self.addresses[ORDERS]))
            .env("BREW_INVENTORY_SERVICE", format!("http://{}", self.addresses[INVENTORY]));
        command
    }

    pub(crate) async fn try_brew(&self, arguments: &str) -> Output {
        tokio::process::Command::from(self.command(arguments)).output().await.unwrap()
    }

    /// Runs `brew` with the space-separated `arguments`, asserts that it succeeds, and returns its stdout.
    pub(crate) async fn brew(&self, arguments: &str) -> String {
        let Output { status, stdout, stderr } = self.try_brew(arguments).await;
        let stdout = String::from_utf8(stdout).unwrap();
        assert!(status.success(), "brew {arguments}: {stdout}{}", String::from_utf8_lossy(&stderr));
        stdout
    }

    /// Offers `rate` mixed orders a second, without retrying the rejected ones. Returns the report of `brewctl load`.
    pub(crate) async fn mix(&self, rate: u32, seconds: u64) -> serde_json::Value {
        static SEED: AtomicU64 = AtomicU64::new(1);
        let seed = SEED.fetch_add(1, Relaxed);
        let load =
            format!("load --mix {seed} --rate {rate} --duration {seconds}s --no-retry --no-verify --json");

        let output =
            tokio::process::Command::from(self.command(&load)).kill_on_drop(true).output().await.unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// Offers mixed orders until `wait` ends. A failing event becomes a dead letter only after a later success of its
    /// type, and a rebalance restarts its wait.
    pub(crate) async fn during_mix<T>(&self, rate: u32, wait: impl Future<Output = T>) -> T {
        tokio::select! {
            result = wait => result,
            report = self.mix(rate, 3600) => panic!("the load has ended: {report}"),
        }
    }

    pub(crate) async fn refuse_connections(&self, service: &str) {
        let name = service.replace('-', "_");
        let disconnect =
            format!("select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'");

        self.admin.execute(&format!("alter database {name} allow_connections false")).await;
        self.admin.execute(&disconnect).await;
    }

    pub(crate) async fn allow_connections(&self, service: &str) {
        self.admin
            .execute(&format!("alter database {} allow_connections true", service.replace('-', "_")))
            .await;
    }

    /// Makes each write to `table` raise an exception if `condition` holds for the row `new`, until [`Self::fix`].
    pub(crate) async fn refuse(&self, service: &str, table: &str, condition: &str) {
        let sql = format!(
            "create or replace function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$;
             create trigger refuse before insert or update on {table}
                for each row when ({condition}) execute function refuse()"
        );
        self.execute(service, &sql).await;
    }

    pub(crate) async fn fix(&self, service: &str) {
        self.execute(service, "drop function refuse cascade").await;
    }

    /// The number of dead letters that `service` has written.
    pub(crate) async fn dead_letters(&self, service: &str) -> usize {
        let kafka = messaging::KafkaOptions::new(&self.brokers);
        let mut count = 0;
        for (topic, _) in operations::shop::CONSUMERS.iter().filter(|(_, consumer)| *consumer == service) {
            let topic = events::topic::dead_letter(topic, service);
            count +=
                messaging::reader::read_all(&kafka, &topic, Duration::from_secs(30)).await.unwrap().len();
        }
        count
    }

    /// Runs `select count(*) from {rows}` in the database of `service`.
    pub(crate) async fn count(&self, service: &str, rows: &str) -> i64 {
        self.database(service).number(&format!("select count(*) from {rows}")).await
    }

    /// A repeated request can leave a gap in the ids, so this can exceed the number of orders.
    pub(crate) async fn last_order_id(&self) -> i64 {
        self.database(ORDERS).number("select max(id) from orders").await
    }

    pub(crate) async fn await_count(&self, service: &str, rows: &str, expected: i64) {
        let (client, sql) = (self.database(service).client().await, format!("select count(*) from {rows}"));
        let reached =
            async || (client.query_one(&sql, &[]).await.unwrap().get::<_, i64>(0) == expected).then_some(());
        until(&format!("{expected} of {rows}"), reached).await;
    }

    pub(crate) async fn await_final_orders(&self) {
        self.await_count(ORDERS, "orders where status in ('pending', 'confirmed')", 0).await;
    }

    /// Waits for all orders to finish. Asserts that their number is `orders`, that none was cancelled, and that
    /// `brewctl verify` passes.
    pub(crate) async fn assert_all_complete(&self, orders: i64) {
        self.await_final_orders().await;
        assert_eq!(self.count(ORDERS, "orders where status = 'cancelled'").await, 0, "cancelled orders");
        assert_eq!(self.count(ORDERS, "orders").await, orders);
        self.brew("verify --wait 60s").await;
    }

    /// Like [`Self::assert_all_complete`] for mixed traffic, in which customers cause some cancellations.
    pub(crate) async fn assert_none_timed_out(&self) {
        self.await_final_orders().await;
        assert_eq!(self.count(ORDERS, "orders where cancel_reason = 'timed_out'").await, 0, "timeouts");
        self.brew("verify --wait 60s").await;
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.processes.clear();
        // Reset only the shared servers, because a test's private Postgres is deleted anyway. Resetting a private
        // Postgres would also deadlock. The reset blocks this thread, but it connects through a proxy that runs on the
        // same thread.
        if self.shared.is_some() {
            let _best_effort = self.command("local reset").output();
        }
        let _best_effort = std::fs::remove_dir_all(&self.state);
    }
}

#[derive(Clone)]
pub(crate) struct Customers(OrderServiceClient<Channel>);

impl Customers {
    /// Places an order, retrying with the same idempotency key until the shop accepts it, and returns its id.
    pub(crate) async fn place(&self, sku: &str, token: &str) -> String {
        let request = request(sku, token);
        let placed = until("the order to be accepted", async || {
            self.0.clone().place_order(request.clone()).await.ok()
        });
        placed.await.into_inner().order.unwrap().order_id
    }

    pub(crate) async fn try_place(&self, sku: &str, token: &str) -> Result<(), Status> {
        self.0.clone().place_order(request(sku, token)).await.map(drop)
    }

    /// Places `orders` valid orders, evenly spread over `duration`.
    pub(crate) async fn load(&self, orders: u32, duration: Duration) -> Vec<String> {
        let mut pace = tokio::time::interval(duration / orders);
        let mut ids = Vec::new();
        pace.tick().await;
        for _ in 0..orders {
            ids.push(self.place("latte", "tok_good").await);
            pace.tick().await;
        }
        ids
    }
}

fn request(sku: &str, token: &str) -> PlaceOrderRequest {
    PlaceOrderRequest {
        customer: "ada".to_owned(),
        lines: vec![OrderLine { sku: sku.to_owned(), quantity: 1 }],
        idempotency_key: Uuid::new_v4().to_string(),
        payment_token: token.to_owned(),
    }
}

/// The path of the program `name`, which Cargo builds beside `brew`.
/// `SHOP_BREW` selects another build of all programs.
pub(crate) fn program(name: &str) -> String {
    let brew = std::env::var("SHOP_BREW").unwrap_or_else(|_| BREW.to_owned());
    Path::new(&brew).with_file_name(name).display().to_string()
}
