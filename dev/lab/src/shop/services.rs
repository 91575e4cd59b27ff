//! Starts, kills and stops the shop's processes.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use local_dev::{local::State, profile::Profile};
use operations::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, await_restore_check};

use crate::{
    service_process::{ServiceProcess, free_address},
    steps,
};

/// The number of publisher replicas. It is more than one, so that the replicas have to divide each outbox's shards
/// between them.
const PUBLISHERS: usize = 2;
const RESTORE_CHECK_WAIT: Duration = Duration::from_secs(60);

/// The program and settings with which a service is started and restarted.
struct Spec {
    name: &'static str,
    settings: Vec<(&'static str, String)>,
}

/// A running shop. Dropping it kills its processes.
pub(crate) struct Shop {
    pub(crate) orders_url: String,
    pub(crate) inventory_url: String,
    pub(crate) consumer_admin_urls: Vec<String>,
    running: Vec<(Spec, Option<ServiceProcess>)>,
}

/// Finds the running Postgres and Kafka, and creates the shop's databases and topics on them.
pub(crate) async fn prepare(profile: &Profile) -> anyhow::Result<State> {
    let state = State::running(profile)?;
    steps::prepare_servers(&state).await?;
    Ok(state)
}

/// Starts the shop and waits until it accepts orders. payment-gateway simulates a fault in `misbehave_percent` percent
/// of the requests that it receives.
pub(crate) async fn open(state: &State, misbehave_percent: u64) -> anyhow::Result<Shop> {
    let (orders, inventory, gateway) = (free_address()?, free_address()?, free_address()?);
    let (mut running, mut consumer_admin_urls) = (Vec::new(), Vec::new());
    for mut spec in specs(state, [&orders, &inventory, &gateway], misbehave_percent)? {
        if operations::shop::SERVICES.contains(&spec.name) {
            let address = free_address()?;
            consumer_admin_urls.push(format!("http://{address}"));
            spec.settings.push(("BREW__ADMIN__ADDRESS", address));
        }
        let process = ServiceProcess::start(spec.name, &spec.settings)?;
        running.push((spec, Some(process)));
    }
    let [orders_url, inventory_url] = [&orders, &inventory].map(|address| format!("http://{address}"));
    let mut shop = Shop { orders_url, inventory_url, consumer_admin_urls, running };
    shop.wait_until_listening(&orders).await?;
    for database in [ORDERS, INVENTORY, PAYMENTS] {
        await_restore_check(&state.open(database).await?, RESTORE_CHECK_WAIT).await?;
    }
    Ok(shop)
}

fn specs(
    state: &State,
    [orders, inventory, gateway]: [&str; 3],
    misbehave_percent: u64,
) -> anyhow::Result<Vec<Spec>> {
    let brokers = || ("BREW__KAFKA__BROKERS", state.brokers().unwrap_or_default().to_owned());
    let database = |name| anyhow::Ok(("BREW__DATABASE__URL", state.database_url(name)?));
    let mut specs = vec![
        Spec {
            name: "payment-gateway",
            settings: vec![
                database(GATEWAY)?,
                ("BREW__HTTP__ADDRESS", gateway.to_owned()),
                ("BREW__MISBEHAVE__PERCENT", misbehave_percent.to_string()),
            ],
        },
        Spec {
            name: "payment-service",
            settings: vec![
                database(PAYMENTS)?,
                brokers(),
                ("BREW__GRPC__ADDRESS", "127.0.0.1:0".to_owned()),
                ("BREW__GATEWAY__URL", format!("http://{gateway}")),
            ],
        },
        Spec {
            name: "inventory-service",
            settings: vec![database(INVENTORY)?, brokers(), ("BREW__GRPC__ADDRESS", inventory.to_owned())],
        },
        Spec {
            name: "order-service",
            settings: vec![database(ORDERS)?, brokers(), ("BREW__GRPC__ADDRESS", orders.to_owned())],
        },
    ];
    for _ in 0..PUBLISHERS {
        let settings = vec![
            brokers(),
            ("BREW__SOURCES__ORDERS__URL", state.database_url(ORDERS)?),
            ("BREW__SOURCES__INVENTORY__URL", state.database_url(INVENTORY)?),
            ("BREW__SOURCES__PAYMENTS__URL", state.database_url(PAYMENTS)?),
        ];
        specs.push(Spec { name: "outbox-publisher", settings });
    }
    if let Ok(jaeger) = state.jaeger() {
        specs.iter_mut().for_each(|spec| spec.settings.extend(jaeger.variables()));
    }
    Ok(specs)
}

impl Shop {
    /// The number of processes. [`Self::kill`] and [`Self::restart`] take an index below it.
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn process_ids(&self) -> Vec<(&'static str, i32)> {
        self.running
            .iter()
            .filter_map(|(spec, process)| Some((spec.name, process.as_ref()?.pid().ok()?)))
            .collect()
    }

    /// Waits up to 20 s until order-service accepts connections. Fails if any process exits.
    async fn wait_until_listening(&mut self, orders: &str) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        while tokio::net::TcpStream::connect(orders).await.is_err() {
            ensure!(tokio::time::Instant::now() <= deadline, "cannot connect to order-service");
            for process in self.running.iter_mut().filter_map(|(_, process)| process.as_mut()) {
                process.ensure_running()?;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Kills the process at index `number` with SIGKILL, waits until it has exited, and returns its service's name.
    pub(crate) async fn kill(&mut self, number: usize) -> anyhow::Result<&'static str> {
        let (spec, process) = self.running.get_mut(number).context("there is no such process")?;
        if let Some(process) = process.take() {
            process.kill().await?;
        }
        Ok(spec.name)
    }

    /// Starts the process at index `number` again after it was killed.
    pub(crate) fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        let (spec, process) = self.running.get_mut(number).context("there is no such process")?;
        if process.is_none() {
            *process = Some(ServiceProcess::start(spec.name, &spec.settings)?);
        }
        Ok(())
    }

    /// Sends SIGTERM to every process and waits. Fails unless all of them exit successfully.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        let processes = self.running.into_iter().filter_map(|(_, process)| process);
        let results = join_all(processes.map(ServiceProcess::stop)).await;
        let errors: Vec<_> =
            results.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
        if errors.is_empty() { Ok(()) } else { bail!("{}", errors.join("; ")) }
    }
}
