//! The relay's entry point. It groups the outboxes by database, and starts each database's shared tasks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use database::ConnectionString;
use futures::stream::{self, FuturesUnordered, StreamExt};
use outbox::internal::LockPolicy;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Delivery, Error, Mode, RecordFormat, Report, Setup, Source, UpkeepOptions, Wake, WantedMode,
    connector::Connector,
    driver,
    notify_listener::listen,
    options::check_rules,
    report::add_reports,
    shared::{Database, OTHER_CONNECTIONS, tenants},
};

/// The settings that apply to all outboxes of [`run_all`]. outbox-publisher reads them from its table `[relay]`.
#[derive(Debug, Clone, serde::Deserialize, serde::Serialize)]
#[non_exhaustive]
pub struct SharedOptions {
    /// The Kafka record headers to write.
    #[serde(rename = "cloudevents", with = "crate::records::as_flag")]
    pub format: RecordFormat,
    /// Partition maintenance.
    #[serde(skip)]
    pub upkeep: UpkeepOptions,
    /// The settings of partition maintenance that [`UpkeepOptions`] lacks.
    #[doc(hidden)]
    #[serde(skip)]
    pub lock_policy: LockPolicy,
    /// The maximum number of connections to one database. Four of them are reserved for work other than publishing. CDC
    /// and exactly-once delivery open their own connections, which do not count towards this limit.
    pub max_connections: usize,
    /// The connectors of the sources that are in connector mode, by source name.
    #[doc(hidden)]
    #[serde(skip)]
    pub connectors: BTreeMap<String, Arc<Connector>>,
}

impl Default for SharedOptions {
    fn default() -> Self {
        Self {
            format: RecordFormat::Brew,
            upkeep: UpkeepOptions::default(),
            lock_policy: LockPolicy::default(),
            max_connections: 20,
            connectors: BTreeMap::new(),
        }
    }
}

impl SharedOptions {
    /// Checks the ranges of the settings.
    ///
    /// # Errors
    /// Returns an error that names the invalid key.
    pub fn validate(&self) -> Result<(), Error> {
        check_rules(&[(self.max_connections > OTHER_CONNECTIONS, "max_connections must be at least 5")])?;
        self.upkeep.validate_with(self.lock_policy)
    }
}

/// Publishes several outboxes until `shutdown`, and maintains their partitions. Outboxes whose URLs differ only in
/// `?schema=` share their connections. A URL with a pattern, such as `?schema=tenant_*`, stands for the outboxes in all
/// matching schemas, including those that are created later.
///
/// # Errors
/// Returns an error if the options are invalid or a worker panics. The options are checked before connecting. Returns
/// [`Error::LateCopies`] if a relay has to stop before it has repaired a compacted topic.
pub async fn run_all(
    setups: Vec<Setup>,
    shared: SharedOptions,
    shutdown: CancellationToken,
) -> Result<Report, Error> {
    shared.validate()?;
    let mut databases: Vec<Vec<Setup>> = Vec::new();
    for setup in setups {
        validate(&setup)?;
        match databases.iter_mut().find(|group| can_share(&group[0], &setup, &shared)) {
            Some(group) => group.push(setup),
            None => databases.push(vec![setup]),
        }
    }
    let running = databases.into_iter().map(|group| run_database(group, &shared, &shutdown));
    add_reports(Report::default(), FuturesUnordered::from_iter(running)).await
}

fn validate(Setup { source, options, .. }: &Setup) -> Result<(), Error> {
    options.validate()?;
    let is_polled = source.delivery == Delivery::AtLeastOnce && source.mode != WantedMode::Cdc;
    let rule = format!("{}: a pattern of schemas requires at-least-once polling", source.name);
    check_rules(&[(is_polled || ConnectionString::schema_pattern(&source.url).is_none(), &rule)])
}

/// Whether two outboxes can use the same Postgres connections and Kafka producers.
fn can_share(one: &Setup, other: &Setup, shared: &SharedOptions) -> bool {
    let servers = |Source { url, direct_url, prepared, .. }: &Source| {
        let parse = |url: &str| Some(url.parse::<ConnectionString>().ok()?.without_schema());
        Some((parse(url)?, parse(direct_url)?, *prepared, url == direct_url))
    };
    servers(&one.source).is_some_and(|found| Some(found) == servers(&other.source))
        && [one, other].iter().all(|setup| setup.source.delivery == Delivery::AtLeastOnce)
        && [one, other].iter().all(|setup| !shared.connectors.contains_key(&setup.source.name))
        && one.options == other.options
        && one.target.kafka == other.target.kafka
}

/// Publishes the outboxes of one database. `group` must not be empty.
async fn run_database(
    group: Vec<Setup>,
    shared: &SharedOptions,
    shutdown: &CancellationToken,
) -> Result<Report, Error> {
    let Setup { source, options, mode, wake, .. } = group[0].clone();
    let is_shared = group.len() > 1 || ConnectionString::schema_pattern(&source.url).is_some();
    let database =
        Arc::new(Database::new(&source.name, is_shared, shared.max_connections - OTHER_CONNECTIONS));
    let listens = group.iter().any(|setup| setup.source.listen);
    // A notification does not identify its outbox. If the database can have several outboxes, a notification therefore
    // wakes only the watcher task, which checks their id sequences to find the outboxes with new rows.
    let wake = if is_shared { Wake::default() } else { wake };

    let mut relays = JoinSet::new();
    for setup in group {
        let setup = Config::new(setup, shared, Arc::clone(&database));
        if let Some(pattern) = ConnectionString::schema_pattern(&setup.source.url) {
            relays.spawn(tenants::run(setup, pattern, shutdown.clone()));
        } else {
            setup.register();
            relays.spawn(driver::run_outbox(setup, shutdown.clone()));
        }
    }
    let ended = stream::poll_fn(|context| relays.poll_join_next(context)).map(|ended| ended?);
    let published = add_reports(Report::default(), ended);
    let (session, interval) = (options.session(&source), Duration::from_millis(options.poll_max_ms));
    let report = tokio::select! {
        report = published => report,
        never = database.watcher.run(&source.name, &session, interval, &wake) => match never {},
        never = listen(&source.name, options.direct_session(&source), &wake),
            if listens && mode == Mode::Forever => match never {},
    };
    database.close().await;
    report
}
