//! The checks that `doctor` runs on the database of one source. A source is an outbox that is configured in the
//! settings.

use std::collections::BTreeSet;

use database::ConnectionString;
use outbox::{Error, Session, SessionOptions, Settlement};
use relay::{Delivery, WantedMode};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use super::{exactly_once, flow, query::texts, report::Report, tables};
use crate::{
    migrate::HIDDEN_TABLE_FIX,
    settings::{Settings, SourceSettings},
};

pub(super) const CONNECTION_FIX: &str = "check the database URL, its login and pg_hba.conf. The server must be a \
    primary that runs Postgres 14 or later, with default_transaction_read_only off";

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
             union select topic from outbox_blocked limit 100) recent";

/// Checks one source's database, and extends `topics` with the Kafka topics that the source uses.
pub(super) async fn check(
    settings: &Settings,
    source: &SourceSettings,
    topics: &mut BTreeSet<String>,
    report: &mut Report,
) {
    let checks = async {
        let mut client = connect(settings, source, report).await?;
        if !tables::are_usable(&client, report).await? || !can_claim(settings, source, report).await? {
            return Ok(());
        }
        if let (true, Some(owner)) = (settings.upkeep.enabled, texts(&client, OTHER_OWNERS).await?.pop()) {
            let fix = format!("make this login a member of {owner}, or set upkeep.enabled = false");
            report.problem("only the table's owner can maintain its partitions", fix);
        }
        for hidden in outbox::hidden_tables(&client, &texts(&client, OUTBOX_SCHEMA).await?.concat()).await? {
            report.warning(hidden, HIDDEN_TABLE_FIX);
        }
        flow::check(&mut client, report).await?;
        topics.extend(texts(&client, TOPICS_IN_USE).await?);
        match source.delivery {
            Delivery::AtLeastOnce => check_cdc(&client, settings, source, report).await?,
            Delivery::ExactlyOnce => topics.extend([exactly_once::check(&client, settings, report).await?]),
        }
        Ok(())
    };
    let limit = settings.direct_session(source).keepalive;
    if let Err(error) = tokio::time::timeout(limit, checks).await.unwrap_or(Err(Error::Silent(limit))) {
        report.problem(telemetry::chain(&error), CONNECTION_FIX);
    }
}

/// Checks that a relay worker could publish. A worker locks shards and publishes their rows in one transaction, called
/// a claim. This check runs a claim with an empty list of shards. Returns `false` if a problem was reported.
///
/// Workers connect with `url`, whose login can differ from the one in `direct_url`. The earlier checks used
/// `direct_url`, so this function checks the privileges and row-level security again for `url`.
async fn can_claim(settings: &Settings, source: &SourceSettings, report: &mut Report) -> Result<bool, Error> {
    let url = source.url.expose_secret().to_owned();
    let options = SessionOptions { url, prepared: false, ..settings.direct_session(source) };
    let client = outbox::connect(&options).await?;
    if !tables::sees_every_row(&client, report).await? || !tables::has_grants(&client, report).await? {
        return Ok(false);
    }
    let mut session = Session::connect(&options).await?;
    session.poll().await?;
    session.lock_shards(&[], 0, 0).await?.settle(Settlement::default()).await?;
    Ok(true)
}

/// Checks that `url` and `direct_url` lead to the same outbox, and reports the settings that do not work behind a
/// pooler. Returns a connection to `direct_url`.
async fn connect(settings: &Settings, source: &SourceSettings, report: &mut Report) -> Result<Client, Error> {
    let (direct, url) = (settings.direct_session(source), source.url.expose_secret());
    let parsed = url.parse::<ConnectionString>().ok();
    for parameter in parsed.iter().flat_map(ConnectionString::ignored) {
        report.warning(format_args!("the URL parameter {parameter} is ignored"), "remove it");
    }
    let worker = outbox::connect(&SessionOptions { url: url.to_owned(), ..direct.clone() }).await?;
    let client = outbox::connect(&direct).await?;
    let version = texts(&client, "show server_version").await?.concat();
    report.ok(format_args!("connected to Postgres {version}"));
    let identity = "select concat_ws('.', current_database(), to_regclass('outbox')::oid)";
    if texts(&worker, identity).await? != texts(&client, identity).await? {
        report.problem(
            "url and direct_url lead to different outboxes",
            "give both the same database and schema",
        );
    }
    if !outbox::is_direct(&worker).await? {
        if source.prepared_statements && !parsed.is_some_and(|url| url.names_pooler()) {
            let fix = "set prepared_statements = false, unless the pooler supports them (PgBouncer 1.21)";
            report.warning("statements are prepared behind a pooler", fix);
        }
        if source.delivery == Delivery::ExactlyOnce {
            report.problem("exactly-once delivery is set behind a pooler", "point url at Postgres itself");
        }
    }
    if !outbox::is_direct(&client).await? {
        report.warning(
            "a pooler prevents LISTEN, partition maintenance and CDC",
            "point direct_url at Postgres itself",
        );
    }
    Ok(client)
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
    if !wanted && (report.is_brief || !outbox::is_direct(client).await?) {
        return Ok(());
    }
    let ready = async {
        outbox::check_stream(client).await?.usable()?;
        outbox::Changes::check_connection(&settings.direct_session(source)).await
    };
    match ready.await {
        Ok(()) => report.ok("ready for CDC"),
        Err(Error::NotReadyForCdc { what, fix }) if wanted => report.problem(what, fix),
        Err(Error::NotReadyForCdc { fix, .. }) => {
            report.ok(format_args!("the mode is polling (for CDC, {fix})"))
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
