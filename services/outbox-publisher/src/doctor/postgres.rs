//! The doctor's checks of one source's database.

use std::collections::BTreeSet;

use database::ConnectionString;
use outbox::{Error, SessionOptions};
use relay::{Delivery, WantedMode};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use super::{
    Level::{Problem, Warning},
    Report,
};
use crate::settings::{Settings, SourceSettings};

/// The grants that this login lacks.
const MISSING_GRANTS: &str = "
    select format('grant %s on %s to %I;', privilege, string_agg(c.oid::regclass::text, ', '), current_user)
      from pg_class c, unnest('{select, insert, update, delete}'::text[]) privilege
     where relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)
       and (relname ~ '^outbox(_(shard|bound|recalled|blocked|replicas|control|decisions|lane|stream))?$'
            or privilege = 'select' and relname ~ '^outbox_(id_seq|migrations|default|[0-9]{8})$')
       and not has_table_privilege(c.oid, privilege)
     group by privilege";

const OTHER_OWNER: &str = "
    select relowner::regrole::text from pg_class where oid = 'outbox'::regclass and not pg_has_role(relowner, 'usage')";

const TOPICS_IN_USE: &str = "
    (select topic from outbox where discarded_at is null order by id desc limit 10000)
    union select topic from outbox_blocked limit 100";

/// Adds the topics that the source needs to `topics`.
pub(super) async fn check(
    settings: &Settings,
    source: &SourceSettings,
    topics: &mut BTreeSet<String>,
    report: &mut Report,
) {
    let checks = async {
        let client = connect(settings, source, report).await?;
        if has_usable_tables(&client, report).await? {
            check_state(&client, settings, report).await?;
            topics.extend(texts(&client, TOPICS_IN_USE).await?);
            match source.delivery {
                Delivery::AtLeastOnce => check_cdc(&client, settings, source, report).await?,
                Delivery::ExactlyOnce => {
                    let name = texts(&client, "select outbox_source_name()").await?.concat();
                    topics.insert(events::topic::progress(&name));
                }
            }
        }
        Ok(())
    };
    let limit = settings.direct_session(source).keepalive;
    if let Err(error) = tokio::time::timeout(limit, checks).await.unwrap_or(Err(Error::Silent(limit))) {
        report.add(Problem, telemetry::chain(&error), "check the database URL, its login and pg_hba.conf");
    }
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
    if texts(&client, "show transaction_read_only").await? == ["on"] {
        report.add(Problem, "the server is read-only", "connect to the primary");
    }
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

async fn has_usable_tables(client: &Client, report: &mut Report) -> Result<bool, Error> {
    let tables =
        "select name from unnest('{outbox, outbox_shard}'::text[]) name where to_regclass(name) is not null";
    let tables = texts(client, tables).await?;
    if tables == ["outbox"] {
        report.add(Problem, "Brew did not create the table outbox", "outbox-publisher migrate --adopt");
    } else if tables.len() < 2 {
        report.add(Problem, "there is no outbox in the search path", "outbox-publisher migrate");
    } else if let grants @ [_, ..] = texts(client, MISSING_GRANTS).await?.as_slice() {
        report.add(Problem, "this login lacks privileges", grants.join(" "));
    } else if let [first, ..] =
        outbox::missing_migrations(client, &outbox::migrations("any")).await?.as_slice()
    {
        report.add(
            Problem,
            format_args!("migration {first} is missing, or this login cannot read the history"),
            "outbox-publisher migrate",
        );
    } else {
        report.ok("the schema is up to date, and this login has the privileges to publish");
        return Ok(true);
    }
    Ok(false)
}

async fn check_state(client: &Client, settings: &Settings, report: &mut Report) -> Result<(), Error> {
    if let (true, Some(owner)) = (settings.upkeep.enabled, texts(client, OTHER_OWNER).await?.pop()) {
        let fix = format!("make this login a member of {owner}, or set upkeep.enabled = false");
        report.add(Problem, "only the table's owner can maintain its partitions", fix);
    }
    if let Some(by) =
        texts(client, "select paused_by from outbox_control where paused_at is not null").await?.pop()
    {
        report.add(Warning, format_args!("the outbox was paused by {by:?}"), "brewctl outbox resume");
    }
    if let Some(reason) = texts(client, "select reason from outbox_blocked limit 1").await?.pop() {
        report.add(Warning, format_args!("a row cannot be sent: {reason}"), "brewctl outbox parked");
    }
    for topic in outbox::denied_topics(client).await? {
        report.add(
            Problem,
            format_args!("the ACLs refuse writes to {topic}"),
            "grant the Kafka login Write on the topic",
        );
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

async fn texts(client: &Client, sql: &str) -> Result<Vec<String>, Error> {
    Ok(client.query_typed(sql, &[]).await?.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
