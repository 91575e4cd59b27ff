//! The doctor's checks of one source's database.

use std::collections::BTreeSet;

use database::ConnectionString;
use outbox::{Error, Session, SessionOptions, Settlement};
use relay::{Delivery, WantedMode};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use super::{
    Level::{Problem, Warning},
    Report, exactly_once, flow, tables, texts,
};
use crate::settings::{Settings, SourceSettings};

/// The owners of the outbox and its partitions that this login is not a member of.
const OTHER_OWNERS: &str = "
    select format('%s, the owner of %s', relowner::regrole, min(relname))
      from pg_class
     where oid in (select relid from pg_partition_tree('outbox')) and not pg_has_role(relowner, 'usage')
     group by relowner";

/// Escaping keeps a topic in an invalid encoding from failing the query.
const TOPICS_IN_USE: &str = "
    select encode(convert_to(topic, 'SQL_ASCII'), 'escape')
      from ((select topic from outbox where discarded_at is null order by id desc limit 10000)
             union select topic from outbox_blocked limit 100) recent";

/// Adds the topics that the source needs to `topics`.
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
            report.add(Problem, "only the table's owner can maintain its partitions", fix);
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
        let fix = "check the database URL, its login and pg_hba.conf. The server must be a primary that runs \
                   Postgres 14 or later, with default_transaction_read_only off";
        report.add(Problem, telemetry::chain(&error), fix);
    }
}

/// Starts an empty claim as a worker would. Workers use `url`, which can have another login than `direct_url`.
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

/// Checks both URLs, and returns a connection to the direct one.
async fn connect(settings: &Settings, source: &SourceSettings, report: &mut Report) -> Result<Client, Error> {
    let (direct, url) = (settings.direct_session(source), source.url.expose_secret());
    let parsed = url.parse::<ConnectionString>().ok();
    for parameter in parsed.iter().flat_map(ConnectionString::ignored) {
        report.add(Warning, format_args!("the URL parameter {parameter} is ignored"), "remove it");
    }
    let usual = outbox::connect(&SessionOptions { url: url.to_owned(), ..direct.clone() }).await?;
    let client = outbox::connect(&direct).await?;
    report
        .ok(format_args!("connected to Postgres {}", texts(&client, "show server_version").await?.concat()));
    let identity = "select concat_ws('.', current_database(), to_regclass('outbox')::oid)";
    if texts(&usual, identity).await? != texts(&client, identity).await? {
        report.add(
            Problem,
            "url and direct_url lead to different outboxes",
            "give both the same database and schema",
        );
    }
    if !outbox::is_direct(&usual).await? {
        if source.prepared_statements && !parsed.is_some_and(|url| url.names_pooler()) {
            let fix = "set prepared_statements = false, unless the pooler supports them (PgBouncer 1.21)";
            report.add(Warning, "statements are prepared behind a pooler", fix);
        }
        if source.delivery == Delivery::ExactlyOnce {
            report.add(
                Problem,
                "exactly-once delivery is set behind a pooler",
                "point url at Postgres itself",
            );
        }
    }
    if !outbox::is_direct(&client).await? {
        report.add(
            Warning,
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
    if !wanted && !outbox::is_direct(client).await? {
        return Ok(());
    }
    let ready = async {
        outbox::check_stream(client).await?.usable()?;
        outbox::Changes::check_connection(&settings.direct_session(source)).await
    };
    match ready.await {
        Ok(()) => report.ok("ready for CDC"),
        Err(Error::NotReadyForCdc { what, fix }) if wanted => report.add(Problem, what, fix),
        Err(Error::NotReadyForCdc { fix, .. }) => {
            report.ok(format_args!("the mode is polling (for CDC, {fix})"))
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
