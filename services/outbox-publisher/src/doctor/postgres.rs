//! The checks that `doctor` runs on the database of one outbox.

use std::collections::BTreeSet;

use outbox::{Error, cdc::SlotState, shell_word};
use relay::{Delivery, WantedMode};
use tokio_postgres::{Client, types::Type};

use super::{
    connection_fix::connection_fix,
    connections::Connections,
    connector, exactly_once, flow,
    layouts::Stored,
    names::{self, Identity},
    outboxes::Outbox,
    query::texts,
    replication,
    report::Report,
    tables, watches,
};
use crate::{
    migrate::HIDDEN_TABLE_FIX,
    settings::{Settings, SourceSettings},
};

const OUTBOX_SCHEMA: &str = "
    select nspname::text from pg_namespace n join pg_class c on relnamespace = n.oid where c.oid = 'outbox'::regclass";

/// Lists the owners of the outbox table and its partitions. An owner is left out if the current role has that owner's
/// privileges.
const OTHER_OWNERS: &str = "
    select format('%s, the owner of %s', relowner::regrole, min(relname))
      from pg_class
     where oid in (select relid from pg_partition_tree('outbox')) and not pg_has_role(relowner, 'usage')
     group by relowner";

/// Lists the topics of the newest outbox rows and of the rows that block an aggregate. The topic names are escaped, so
/// that a name with invalid bytes cannot make the query fail.
const TOPICS_IN_USE: &str = "
    select encode(convert_to(topic, 'SQL_ASCII'), 'escape')
      from ((select topic from outbox where discarded_at is null order by id desc limit 10000)
             union select topic from outbox_blocked limit 100) recent
     where topic <> '(unmapped)'";

/// Checks outboxes one after the other.
pub(super) struct Checker<'s> {
    settings: &'s Settings,
    /// The connections to the previous outbox.
    connections: Option<Connections>,
    pub(super) results: Results,
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) report: Report,
    /// The Kafka topics that the outboxes use.
    pub(super) topics: BTreeSet<String>,
    /// The names of the outboxes that have a problem.
    pub(super) unhealthy: Vec<String>,
    pub(super) identities: Vec<Identity>,
    pub(super) stored: Vec<Stored>,
}

impl<'s> Checker<'s> {
    pub(super) fn new(settings: &'s Settings) -> Self {
        Self { settings, connections: None, results: Results::default() }
    }

    pub(super) async fn check(&mut self, outbox: &Outbox) {
        let problems_before = self.results.report.problem_count();
        self.results.report.subject = self.settings.subject(&outbox.name);
        self.results.report.is_brief = outbox.pattern.is_some();
        let limit = self.settings.direct_session(&outbox.source).keepalive;
        let checks = async {
            let previous = self.connections.take();
            let report = &mut self.results.report;
            let mut connections = Connections::to(previous, self.settings, &outbox.source, report).await?;
            self.run_checks(&mut connections, outbox).await?;
            self.connections = Some(connections);
            Ok(())
        };
        if let Err(error) = outbox::connection::within(limit, checks).await {
            self.results.report.problem(telemetry::chain(&error), connection_fix(&error));
        }
        if self.results.report.problem_count() > problems_before {
            self.results.unhealthy.push(outbox.name.clone());
        }
    }

    async fn run_checks(&mut self, connections: &mut Connections, outbox: &Outbox) -> Result<(), Error> {
        let settings = self.settings;
        let source = &outbox.source;
        let Results { report, topics, identities, stored, .. } = &mut self.results;
        let connector = settings.connectors.get(&outbox.name);
        let session = settings.direct_session(source);
        // On an old schema, the check of the tables reports the missing migration.
        let is_outdated =
            matches!(outbox::install::require_current(&connections.direct).await, Err(Error::Outdated));
        if !is_outdated
            && !connector::check(&mut connections.direct, &session, connector, topics, report).await?
        {
            return Ok(());
        }
        let has_watches = watches::check(&connections.direct, &settings.kafka, report).await?;
        if has_watches && outbox::install::is_inbox_only(&connections.direct).await? {
            report.warning("there is an inbox, but no outbox", "give this database only to the console");
            return Ok(());
        }
        if !tables::are_usable(&connections.direct, source.schema().as_deref(), report).await? {
            return Ok(());
        }
        if let Some(worker) = &connections.worker
            && !(tables::sees_every_row(worker, report).await? && tables::has_grants(worker, report).await?)
        {
            return Ok(());
        }
        connections.try_claim(settings, source).await?;
        identities.extend(names::check(connections, outbox, report).await?);

        let client = &mut connections.direct;
        if settings.upkeep.enabled {
            check_ownership(client, report).await?;
            replication::check(client, connector, report).await?;
        }
        for hidden in
            outbox::install::hidden_tables(client, &texts(client, OUTBOX_SCHEMA).await?.concat()).await?
        {
            report.warning(hidden, HIDDEN_TABLE_FIX);
        }
        flow::check(client, report).await?;
        flow::check_partitions(client, settings.upkeep.enabled, report).await?;
        topics.extend(texts(client, TOPICS_IN_USE).await?);
        stored.push(Stored::read(client, report).await?);
        match source.delivery {
            Delivery::AtLeastOnce if connector.is_some() => connector::check_unused(client, report).await?,
            Delivery::AtLeastOnce => check_cdc(client, settings, source, report).await?,
            Delivery::ExactlyOnce => topics.extend([exactly_once::check(client, settings, report).await?]),
        }
        Ok(())
    }
}

/// Checks the privileges that partition maintenance needs.
async fn check_ownership(client: &Client, report: &mut Report) -> Result<(), Error> {
    let login = "
        select current_user::text as role, has_schema_privilege(relnamespace, 'create') as can_create
          from pg_class where oid = 'outbox'::regclass";
    let login = client.query_typed_one(login, &[]).await?;
    let grant =
        format!("run: outbox-publisher migrate --publisher-role {}", shell_word(login.try_get("role")?));
    if let Some(owner) = texts(client, OTHER_OWNERS).await?.pop() {
        let fix = format!(
            "make this login a member of {owner}, or set upkeep.enabled = false, or as that owner {grant}"
        );
        report.problem("only the table's owner can maintain its partitions", fix);
    } else if !login.try_get::<_, bool>("can_create")? {
        let found = "this login lacks CREATE on the outbox's schema, so it cannot create partitions";
        report.warning(found, format_args!("as the schema's owner, {grant}"));
    }
    Ok(())
}

async fn check_cdc(
    client: &Client,
    settings: &Settings,
    source: &SourceSettings,
    report: &mut Report,
) -> Result<(), Error> {
    let wanted = match source.mode {
        WantedMode::AsSet => texts(client, "select mode from outbox_control").await? == ["cdc"],
        mode => mode == WantedMode::Cdc,
    };
    if !wanted && (report.is_brief || !outbox::connection::is_direct(client).await?) {
        return Ok(());
    }
    let mut setup = outbox::cdc::check_stream(client).await?;
    // An operator's login lacks REPLICATION on purpose. A running stream shows that the publisher's login has it.
    let is_operator = !setup.may_replicate && is_read_by_another_login(client, &setup.slot).await?;
    setup.may_replicate |= is_operator;

    let ready = async {
        setup.usable()?;
        outbox::wal::check_standby_names(client).await?;
        if !is_operator {
            outbox::cdc::Changes::check_connection(&settings.direct_session(source)).await?;
        }
        Ok(())
    };
    match ready.await {
        Ok(()) if is_operator => report.warning(
            format_args!("the user {} lacks REPLICATION, and another login reads the slot", setup.user),
            "to test a replication connection, run `doctor` with the publisher's login",
        ),
        Ok(()) => report.ok("ready for CDC"),
        Err(Error::NotReadyForCdc { what, fix }) if wanted => report.problem(what, fix),
        Err(Error::NotReadyForCdc { fix, .. }) => {
            report.ok(format_args!("the mode is polling (for CDC, {fix})"))
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// This login's own stream proves nothing, because Postgres checks REPLICATION only when a connection starts.
async fn is_read_by_another_login(client: &Client, slot: &SlotState) -> Result<bool, Error> {
    let SlotState::Usable { active_pid: Some(pid), .. } = slot else { return Ok(false) };
    let sql = "select from pg_stat_activity join pg_roles on oid = usesysid
                where pid = $1 and rolname <> session_user and rolcanlogin";
    Ok(client.query_typed_opt(sql, &[(pid, Type::INT4)]).await?.is_some())
}
