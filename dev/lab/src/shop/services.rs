//! Starting, killing and stopping the services.

use std::time::Duration;

use anyhow::{Context, bail};
use nix::{sys::signal::Signal, unistd::Pid};
use operations::{
    database_url,
    shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, await_restore_check},
};
use tokio::process::Child;

use crate::{
    local::{Profile, State, free_port},
    steps,
};

/// How many publishers: more than one, so that they share the shards.
const PUBLISHERS: usize = 2;
const RESTORE_CHECK_WAIT: Duration = Duration::from_secs(60);

/// What it takes to start one service, again and again.
struct Spec {
    name: &'static str,
    settings: Vec<(&'static str, String)>,
}

impl Spec {
    fn start(&self) -> anyhow::Result<Child> {
        let mut command = steps::service(self.name)?;
        command.envs(self.settings.iter().map(|(name, value)| (*name, value.as_str())));
        command
            .stdout(std::process::Stdio::null())
            .spawn()
            .with_context(|| format!("failed to start {}", self.name))
    }
}

/// A running shop; its processes are killed when it is dropped.
pub(crate) struct Shop {
    /// Of order-service's gRPC.
    pub(crate) orders: String,
    /// Of inventory-service's gRPC.
    pub(crate) inventory: String,
    pub(crate) consumer_admin_urls: Vec<String>,
    running: Vec<(Spec, Option<Child>)>,
}

/// What runs locally, with every database and topic that a shop needs.
pub(crate) async fn ground(profile: &Profile) -> anyhow::Result<State> {
    let state = State::running(profile)?;
    steps::db_init(&state).await?;
    steps::topic_create(&state).await?;
    Ok(state)
}

/// Starts the whole shop and waits until orders are accepted. So many of 100 calls to the provider go wrong.
pub(crate) async fn open(state: &State, misbehave_percent: u64) -> anyhow::Result<Shop> {
    let (orders, inventory, gateway) = (free_address()?, free_address()?, free_address()?);
    let (mut running, mut consumer_admin_urls) = (Vec::new(), Vec::new());
    for mut spec in specs(state, [&orders, &inventory, &gateway], misbehave_percent)? {
        if operations::shop::SERVICES.contains(&spec.name) {
            let address = free_address()?;
            consumer_admin_urls.push(format!("http://{address}"));
            spec.settings.push(("BREW__ADMIN__ADDRESS", address));
        }
        let child = spec.start()?;
        running.push((spec, Some(child)));
    }
    let mut shop = Shop { orders, inventory, consumer_admin_urls, running };
    shop.answers().await?;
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
    let url = |database| anyhow::Ok(database_url(state.postgres_url()?, database)?);
    let brokers = || ("BREW__KAFKA__BROKERS", state.brokers().unwrap_or_default().to_owned());
    let database = |name| anyhow::Ok(("BREW__DATABASE__URL", url(name)?));
    let publisher = || {
        anyhow::Ok(Spec {
            name: "outbox-publisher",
            settings: vec![
                brokers(),
                ("BREW__SOURCES__ORDERS__URL", url(ORDERS)?),
                ("BREW__SOURCES__INVENTORY__URL", url(INVENTORY)?),
                ("BREW__SOURCES__PAYMENTS__URL", url(PAYMENTS)?),
            ],
        })
    };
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
        specs.push(publisher()?);
    }
    if let Some(jaeger) = &state.jaeger {
        specs.iter_mut().for_each(|spec| spec.settings.extend(jaeger.variables()));
    }
    Ok(specs)
}

impl Shop {
    /// How many processes it has; each can be [killed](Self::kill).
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn process_ids(&self) -> Vec<(&'static str, i32)> {
        self.running
            .iter()
            .filter_map(|(spec, child)| Some((spec.name, child.as_ref()?.id()? as i32)))
            .collect()
    }

    /// Waits until order-service answers.
    async fn answers(&mut self) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        while tokio::net::TcpStream::connect(&self.orders).await.is_err() {
            if tokio::time::Instant::now() > deadline {
                bail!("cannot connect to order-service");
            }
            for (spec, child) in &mut self.running {
                if let Some(end) = child.as_mut().and_then(|child| child.try_wait().transpose()) {
                    bail!("{} exited with {}", spec.name, end?);
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Kills process `number` for real (SIGKILL), waits until it is gone, and returns its name.
    pub(crate) async fn kill(&mut self, number: usize) -> anyhow::Result<&'static str> {
        let (spec, child) = self.running.get_mut(number).context("there is no such process")?;
        if let Some(mut child) = child.take() {
            child.kill().await?;
        }
        Ok(spec.name)
    }

    /// Starts process `number` again after it was killed.
    pub(crate) fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        let (spec, child) = self.running.get_mut(number).context("there is no such process")?;
        if child.is_none() {
            *child = Some(spec.start()?);
        }
        Ok(())
    }

    /// Ends every process by SIGTERM and waits; each must end well.
    pub(crate) async fn close(mut self) -> anyhow::Result<()> {
        for child in self.running.iter().filter_map(|(_, child)| child.as_ref()) {
            if let Some(pid) = child.id() {
                nix::sys::signal::kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGTERM)?;
            }
        }
        let mut bad = Vec::new();
        for (spec, child) in &mut self.running {
            let Some(child) = child else { continue };
            let end = child.wait().await?;
            if !end.success() {
                bad.push(format!("{} exited with {end}", spec.name));
            }
        }
        if bad.is_empty() { Ok(()) } else { bail!("{}", bad.join("; ")) }
    }
}

fn free_address() -> anyhow::Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}
