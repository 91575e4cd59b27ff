//! `inbox-receiver doctor`: checks everything that receiving needs, and changes nothing.

use std::{io::Write, time::Duration};

use anyhow::{Context, bail, ensure};
use messaging::{Group, admin, internal::has_records};
use outbox::internal::{Part, drift};
use secrecy::ExposeSecret;
use tokio_postgres::{Client, types::Type};

use crate::{endpoint::Endpoint, settings::Settings};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A running receiver must advance each partition that has unread records within this many seconds.
const PROGRESS_SECONDS: u32 = 10;

const MISSING_GRANTS: &str = "
    select to_regclass('inbox_offsets') is not null as has_inbox,
           (select string_agg(relnamespace::regnamespace::text, ', ') from pg_class where relname = 'inbox_offsets')
               as schemas,
           string_agg(format('grant %s on %I.%s to %I;', privilege, current_schema, name, current_user), ' ') as grants
      from (values ('processed_outbox_ids', case when $1 then 'select update delete' else 'select' end),
                   ('inbox_offsets', 'select insert update'), ('dead_letter_waits', 'select insert delete'))
               wanted (name, privileges), string_to_table(privileges, ' ') privilege
     where not has_table_privilege(to_regclass(name), privilege)";

/// The result of a check that found no problem.
enum Finding {
    Fine(&'static str),
    Warning(String),
}

pub(crate) async fn run(settings: &Settings) -> anyhow::Result<()> {
    let endpoint = Endpoint::new(&settings.handler)?;
    let mut problems = 0;
    let mut report = |subject: &str, result: anyhow::Result<Finding>| {
        problems += usize::from(result.is_err());
        match result {
            Ok(Finding::Fine(found)) => writeln!(std::io::stdout(), "ok       {subject}: {found}"),
            Ok(Finding::Warning(found)) => writeln!(std::io::stdout(), "warning  {subject}: {found}"),
            Err(error) => writeln!(std::io::stdout(), "PROBLEM  {subject}: {error:#}"),
        }
    };
    let probed = endpoint.probe().await.context("start the application, or correct --url");
    report("handler", probed.map(|()| Finding::Fine("a server answers")))?;
    report("inbox", check_inbox(settings).await)?;
    for topic in settings.topics() {
        report(&topic, check_flow(settings, &topic).await)?;
    }
    report("pruning", Ok(check_retention(settings).await))?;
    ensure!(problems == 0, "{problems} problem(s) found");
    Ok(())
}

/// Fails if the inbox is missing, or if this login lacks a grant.
pub(crate) async fn connect_to_inbox(settings: &Settings) -> anyhow::Result<Client> {
    let client = outbox::internal::connect_for_command(settings.database.url.expose_secret())
        .await
        .context("check DATABASE_URL")?;
    let found =
        client.query_typed_one(MISSING_GRANTS, &[(&(settings.inbox.retention_ms > 0), Type::BOOL)]).await?;
    match found.try_get::<_, Option<&str>>("schemas")? {
        _ if found.try_get("has_inbox")? => {}
        Some(schemas) => {
            bail!("an inbox is in the schema {schemas}: add ?schema= to DATABASE_URL, and grant USAGE on it")
        }
        None => bail!("the database has no current inbox; run: outbox-publisher migrate --inbox --no-outbox"),
    }
    if let Some(grants) = found.try_get::<_, Option<&str>>("grants")? {
        bail!("this login lacks privileges; as the inbox's owner, run: {grants}");
    }
    Ok(client)
}

async fn check_inbox(settings: &Settings) -> anyhow::Result<Finding> {
    let client = connect_to_inbox(settings).await?;
    if let Some(drift) =
        drift(&client).await?.iter().find(|drift| drift.part == Part::Inbox && !drift.is_harmless)
    {
        bail!("{drift}; fix: {}", drift.fix);
    }
    let held = "select count(distinct aggregate_id) from dead_letter_waits where consumer = $1";
    let name = &settings.consumer;
    let held: i64 = client.query_typed_one(held, &[(name, Type::TEXT)]).await?.try_get(0)?;
    ensure!(held == 0, "dead letters hold back {held} key(s); see: brewctl dlq list --of {name}");
    Ok(Finding::Fine("installed and granted"))
}

async fn check_flow(settings: &Settings, topic: &String) -> anyhow::Result<Finding> {
    let Settings { kafka, consumer, .. } = settings;
    let advice =
        || format!("check KAFKA_BROKERS, or run: brewctl topics --topic {topic} --consumer {consumer}");
    admin::offsets(kafka, topic, TIMEOUT).await.with_context(advice)?;
    let topics = std::slice::from_ref(topic);
    let group = Group::new(kafka, consumer)?;
    let before = group.committed(topics).await?.offsets;
    let from = group.starts(topics).await?.zip(&before, i64::max);
    let mut waiting = group.ends(topics).await?;
    if group.members(consumer).await?.is_empty() {
        return Ok(Finding::Warning("no receiver is running, or its group is rebalancing".to_owned()));
    }
    for _ in 0..PROGRESS_SECONDS {
        let advances = group.committed(topics).await?.offsets.zip(&before, i64::saturating_sub);
        waiting = waiting.zip(&advances, |end, advance| if advance == 0 { end } else { 0 });
        if !has_records(kafka, topic, &from, &waiting).await? {
            return Ok(Finding::Fine("is being consumed"));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    bail!("records are waiting, and their offset does not advance; read the receiver's /readyz and log")
}

async fn check_retention(settings: &Settings) -> Finding {
    let check = async {
        anyhow::Ok(
            settings
                .inbox
                .check(&messaging::retentions(&settings.kafka, &settings.topics(), TIMEOUT).await?)?,
        )
    };
    match check.await {
        Ok(()) => Finding::Fine("ids outlive their records"),
        Err(error) => Finding::Warning(format!("the inbox is not pruned: {error:#}")),
    }
}
