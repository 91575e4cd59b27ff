//! `inbox-receiver doctor`: checks everything that receiving needs, and changes nothing.

use std::{fmt::Display, time::Duration};

use anyhow::{bail, ensure};
use inbox::{
    Schema, Session, TOPIC_RETENTION_FIX,
    changes::stop_reason,
    status::{ConsumerStatus, consumer_status},
};
use messaging::{
    admin::{self, InternalTopic, validate_creation},
    group::Group,
    reader::{PEEK_PROBLEM, first_record, peek},
};
use outbox::{
    admin::finding::{Finding, Level, Report},
    drift::{Part, drift},
};
use secrecy::ExposeSecret;
use tokio::time::timeout;
use tokio_postgres::{Client, types::Type};

use crate::{
    collisions, endpoint::Endpoint, membership, monitor::is_group_ahead, report, retention,
    settings::Settings, store,
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A running receiver must advance each partition that has unread records within this many seconds.
const PROGRESS_SECONDS: u32 = 10;

const MISSING_GRANTS: &str = "
    select (select string_agg(relnamespace::regnamespace::text, ', ') from pg_class
             where relname = 'inbox_offsets' and to_regclass('inbox_offsets') is null) as schemas,
           string_agg(format('grant %s on %I.%s to %I;', privilege, current_schema, name, current_user), ' ') as grants
      from (values ('processed_outbox_ids', case when $1 then 'select update delete' else 'select' end),
                   ('inbox_offsets', 'select insert update'), ('dead_letter_waits', 'select insert delete'),
                   ('inbox_waiting', 'select insert update delete'), ('inbox_consumers', 'select insert update'))
               wanted (name, privileges), string_to_table(privileges, ' ') privilege
     where not has_table_privilege(to_regclass(name), privilege)";

const CHECKED_OFFSETS: &str = "
    select topic, partition, gap, greatest(next_offset, gap_end) as checked from inbox_offsets
     where (consumer, consumer_group) = ($1, $1)";

/// A failed check.
#[derive(Debug, thiserror::Error)]
#[error("{found}; fix: {fix}")]
pub(crate) struct Problem {
    found: String,
    pub(crate) fix: String,
}

fn problem(found: impl Display, fix: impl Display) -> anyhow::Error {
    Problem { found: found.to_string(), fix: fix.to_string() }.into()
}

/// The result of a check that found no problem.
enum Passed {
    Fine(&'static str),
    Warning(String),
}

/// Invalid settings become a finding.
pub(crate) async fn check(settings: anyhow::Result<&Settings>) -> Report {
    let findings = check_all(settings).await.unwrap_or_else(|error| vec![finding("settings", Err(error))]);
    Report { findings }
}

/// Fails only if the settings are invalid.
async fn check_all(settings: anyhow::Result<&Settings>) -> anyhow::Result<Vec<Finding>> {
    let settings = settings?;
    settings.validate()?;
    let handler = match Endpoint::new(&settings.handler)?.probe().await {
        Ok(None) => Ok(Passed::Fine("a server answers")),
        Ok(Some(answer)) => Ok(Passed::Warning(format!(
            "events may fail as this OPTIONS request did, so check the allowed hosts and the token; {answer}"
        ))),
        Err(error) => Err(problem(format!("{error:#}"), "start the application, or correct --url")),
    };

    let mut findings = vec![finding("handler", handler), finding("inbox", check_inbox(settings).await)];
    let mut pruning_problem = None;
    if let Ok(client) = connect_to_inbox(settings).await {
        let session = Session::new(&client, &settings.consumer);
        match consumer_status(session).await {
            Ok(status) => {
                findings.push(finding("waiting events", check_waiting(&status, &settings.consumer)));
                findings.push(finding("position", check_position(settings, session, &status).await));
                pruning_problem = status.pruning_problem;
            }
            Err(error) => findings.push(finding("waiting events", Err(error.into()))),
        }
        findings.push(finding("group", check_group(settings).await));
    }
    for topic in &settings.topics {
        findings.push(finding(topic, check_flow(settings, topic).await));
    }
    findings.push(finding("ids", check_ids(settings).await));
    findings.push(finding("pruning", Ok(check_pruning(settings, pruning_problem).await)));
    Ok(findings)
}

fn finding(subject: &str, result: anyhow::Result<Passed>) -> Finding {
    let new = |level, found, fix| Finding { level, subject: subject.to_owned(), found, fix };
    match result.map_err(anyhow::Error::downcast) {
        Ok(Passed::Fine(found)) => new(Level::Ok, found.to_owned(), None),
        Ok(Passed::Warning(found)) => new(Level::Warning, found, None),
        Err(Ok(Problem { found, fix })) => new(Level::Problem, found, Some(fix.into())),
        Err(Err(other)) => new(Level::Problem, format!("{other:#}"), None),
    }
}

/// Fails if the inbox is missing or outdated, or if this login lacks a grant.
pub(crate) async fn connect_to_inbox(settings: &Settings) -> anyhow::Result<Client> {
    let client = outbox::connection::connect_for_command(settings.database.url.expose_secret())
        .await
        .map_err(|error| problem(telemetry::chain(&error), "check DATABASE_URL"))?;
    let found =
        client.query_typed_one(MISSING_GRANTS, &[(&(settings.inbox.retention_ms > 0), Type::BOOL)]).await?;
    match (Schema::read(&client).await?, found.try_get::<_, Option<&str>>("schemas")?) {
        (Schema::Current, _) => {}
        (Schema::Missing, Some(schemas)) => {
            let fix = "add ?schema= to DATABASE_URL, and grant USAGE on it";
            bail!(problem(format!("an inbox is in the schema {schemas}"), fix))
        }
        _ => bail!(problem(
            "the database has no current inbox",
            "outbox-publisher migrate --inbox --no-outbox"
        )),
    }
    if let Some(grants) = found.try_get::<_, Option<&str>>("grants")? {
        bail!(problem("this login lacks privileges", format!("as the inbox's owner, run: {grants}")));
    }
    Ok(client)
}

/// Fails with the [`StopReason`](inbox::changes::StopReason) if a replay or a rename stops the consumer.
pub(crate) async fn require_no_stop_reason(client: &Client, consumer: &str) -> anyhow::Result<()> {
    let reason = timeout(store::TIMEOUT, stop_reason(Session::new(client, consumer))).await??;
    reason.map_or(Ok(()), |reason| Err(reason.into()))
}

async fn check_inbox(settings: &Settings) -> anyhow::Result<Passed> {
    let client = connect_to_inbox(settings).await?;
    require_no_stop_reason(&client, &settings.consumer).await?;
    if let Some(drift) =
        drift(&client).await?.iter().find(|drift| drift.part == Part::Inbox && !drift.is_harmless)
    {
        bail!(problem(drift, &drift.fix));
    }
    Ok(Passed::Fine("installed and granted"))
}

fn check_waiting(status: &ConsumerStatus, name: &str) -> anyhow::Result<Passed> {
    let ConsumerStatus { parked, without_proof, keys_behind_dead_letters: held, .. } = *status;
    let inspect = format!("brewctl inbox status --of {name}");
    let waiting =
        format!("{} event(s) wait, the oldest for {} s", status.waiting(), status.oldest_age_ms / 1000);

    // That command also shows whether a replay's undo must precede the resume.
    ensure!(!status.is_paused, problem("an operator has paused delivery", inspect));
    ensure!(
        without_proof == 0,
        problem(format!("{without_proof} event(s) lack proof"), report::NO_PROOF.advice_for(name))
    );
    ensure!(parked == 0, problem(format!("{parked} event(s) are parked"), inspect));
    ensure!(
        held == 0,
        problem(format!("dead letters hold back {held} key(s)"), format!("brewctl dlq list --of {name}"))
    );
    ensure!(!status.has_old_event(), problem(waiting, inspect));
    Ok(if status.waiting() == 0 { Passed::Fine("none") } else { Passed::Warning(waiting) })
}

async fn check_position(
    settings: &Settings,
    session: Session<'_>,
    status: &ConsumerStatus,
) -> anyhow::Result<Passed> {
    let Settings { kafka, consumer, .. } = settings;
    let accept = format!(
        "republish the missing events, and then run: brewctl inbox accept-gap --of {consumer} --why REASON"
    );
    ensure!(status.gaps.is_empty(), problem(status.gaps.join("; "), &accept));

    let group = Group::new(kafka, consumer)?;
    let starts = group.starts(&settings.topics).await?;
    for row in session.query(CHECKED_OFFSETS, &[]).await? {
        let topic: &str = row.try_get("topic")?;
        let partition: i32 = row.try_get("partition")?;
        // The receiver may have recorded a gap since the status was read, which also advances `checked`.
        if let Some(gap) = row.try_get::<_, Option<&str>>("gap")? {
            bail!(problem(format!("{topic}/{partition}: {gap}"), accept));
        }
        ensure!(
            starts.get(topic, partition) <= row.try_get::<_, i64>("checked")?,
            problem(
                format!("Kafka has deleted unread records of {topic}"),
                "start the receiver, which records the gap"
            )
        );
    }

    for _ in 0..PROGRESS_SECONDS {
        if !is_group_ahead(&group, session, &settings.topics).await? || !group.is_stable(consumer).await? {
            return Ok(Passed::Fine("no gaps"));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(problem("the group's offsets stay ahead of this database's", report::OTHER_DATABASE.advice))
}

async fn check_group(settings: &Settings) -> anyhow::Result<Passed> {
    let group = Group::new(&settings.kafka, &settings.consumer)?;
    let mut members = Vec::new();

    // After a failover or a restore, the members need a moment to report again.
    for _ in 0..PROGRESS_SECONDS {
        members = match membership::foreign_members(settings, &group).await {
            Ok(members) => members,
            Err(error) => {
                return Ok(Passed::Warning(format!("is not checked: {}", telemetry::chain(&error))));
            }
        };
        if members.is_empty() {
            return Ok(Passed::Fine("no member is known to use another database"));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(problem(format!("{}: {}", membership::FOREIGN_MEMBERS, members.join(", ")), membership::FIX))
}

async fn check_flow(settings: &Settings, topic: &String) -> anyhow::Result<Passed> {
    let Settings { kafka, consumer, .. } = settings;
    let fix = format!("check KAFKA_BROKERS, or run: brewctl topics --topic {topic} --consumer {consumer}");
    admin::offsets(kafka, topic, TIMEOUT).await.map_err(|error| problem(telemetry::chain(&error), fix))?;
    check_dead_letter_topic(settings, topic).await?;
    if let Some(found) = InternalTopic::Offsets.replication_problem(kafka).await {
        bail!(problem(found, "do that, because no consumer group works until then"));
    }

    let topics = std::slice::from_ref(topic);
    let group = Group::new(kafka, consumer)?;
    let before = group.committed(topics).await?.offsets;
    let from = group.starts(topics).await?.zip(&before, i64::max);
    let ends = group.ends(topics).await?;
    let mut waiting = ends.clone();
    if group.members(consumer).await?.is_empty() {
        return Ok(Passed::Warning("no receiver is running, or its group is rebalancing".to_owned()));
    }
    for _ in 0..PROGRESS_SECONDS {
        let advances = group.committed(topics).await?.offsets.zip(&before, i64::saturating_sub);
        waiting = waiting.zip(&advances, |end, advance| if advance == 0 { end } else { 0 });
        match peek(kafka, topic, &from, &waiting).await? {
            Some(true) => tokio::time::sleep(Duration::from_secs(1)).await,
            Some(false) => return Ok(Passed::Fine("is being consumed")),
            None => return Ok(Passed::Warning(format!("is not checked, because {PEEK_PROBLEM}"))),
        }
    }

    // A record that waits at a cut is not stuck. The partition of its predecessors is judged instead.
    let is_unread =
        |&(other, end): &(i32, i64)| from.get(topic, other) < end && end <= ends.get(topic, other);
    for stalled in waiting.iter() {
        let Some(record) = first_record(kafka, topic, &from, &[stalled].into_iter().collect()).await? else {
            continue;
        };
        if !record.predecessors_in(None).is_some_and(|found| found.ends.iter().any(is_unread)) {
            let found = "records are waiting, and their offset does not advance";
            bail!(problem(found, "read the receiver's /readyz and log"));
        }
    }
    Ok(Passed::Fine("is being consumed; some partitions wait for older records from before a repartition"))
}

/// The receiver does not start until this topic exists.
async fn check_dead_letter_topic(
    Settings { kafka, consumer, .. }: &Settings,
    topic: &str,
) -> anyhow::Result<()> {
    let name = events::topic::dead_letter(topic, consumer);
    let Some(spec) = admin::spec_if_missing(kafka, &name).await? else {
        let risk = admin::ReplicationRisk::of(kafka, &name).await?;
        return risk.map_or(Ok(()), |risk| Err(problem(risk.found, risk.fix)));
    };

    let fix = format!("create {name} with your Kafka's own tools, and grant this login Write on it");
    validate_creation(kafka, &spec.of_dead_letters(), TIMEOUT)
        .await
        .map_err(|error| problem(telemetry::chain(&error), fix))
}

async fn check_ids(settings: &Settings) -> anyhow::Result<Passed> {
    Ok(match collisions::find(settings).await {
        Ok(collisions::Ids::Colliding(found)) => bail!(problem(found, collisions::FIX)),
        Ok(collisions::Ids::Serial) => Passed::Warning(collisions::SERIAL_WARNING.to_owned()),
        Ok(collisions::Ids::Distinct) => Passed::Fine("no two recent events share an id"),
        Err(error) => Passed::Warning(format!("were not checked: {error:#}")),
    })
}

/// `reported` is what a receiver has stored after its last attempt.
async fn check_pruning(settings: &Settings, reported: Option<String>) -> Passed {
    if settings.inbox.retention_ms == 0 {
        return Passed::Fine("ids are kept forever");
    }

    let found = match retention::of_all_topics(settings).await.map(|topics| settings.inbox.check(&topics)) {
        Ok(Ok(())) => reported,
        Ok(Err(error)) => Some(format!("{error}; fix: {TOPIC_RETENTION_FIX}")),
        Err(error) => reported.or(Some(telemetry::chain(&error))),
    };
    match found {
        None => Passed::Fine("ids outlive their records"),
        Some(problem) => Passed::Warning(format!("the inbox is not pruned: {problem}")),
    }
}
