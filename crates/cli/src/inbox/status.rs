//! `brewctl inbox status`.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use comfy_table::ContentArrangement;
use inbox::{
    Session,
    changes::stop_reason,
    gaps::merge_gaps,
    status::ConsumerStatus,
    watches::{self, Registration, Unchecked, Watch},
};
use operations::{
    Database, Pool,
    consumers::{GroupState, Stop, awaiting_replay, describe_pause, undo_advice},
    dead_letters::ExpiredLetters,
    failures::{Cause, Failure, waiting_failures},
    outstanding::NO_PROOF_ADVICE,
};
use serde::Serialize;
use telemetry::output::{field, line, note, printable, table};
use tokio::time::timeout;

use super::{advice::Advice, selector::ConsumerSelector};
use crate::offer::offer;

/// The inbox must be shown also while Kafka is down.
const GROUP_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: ConsumerSelector,
    /// The maximum number of failed or missing events to list for each consumer.
    #[arg(long, default_value_t = 100)]
    count: u32,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report {
    consumer: String,
    #[serde(flatten)]
    status: ConsumerStatus,
    events: Vec<FailedEvent>,
    watch: Option<WatchReport>,
    /// The replayed events that are not applied again yet. `None` if this role may not read them.
    awaiting_replay: Option<i64>,
    /// The replay or the rename because of which the consumer must not consume.
    stop: Option<Stop>,
}

#[derive(Serialize)]
struct WatchReport {
    #[serde(flatten)]
    registration: Registration,
    unchecked: Option<Unchecked>,
    missing: usize,
    missing_events: Vec<SkippedEvent>,
    #[serde(skip)]
    watch: Watch,
}

#[derive(Serialize)]
struct SkippedEvent {
    id: String,
    key: String,
    position: String,
}

impl WatchReport {
    async fn read(session: Session<'_>, count: usize) -> anyhow::Result<Option<Self>> {
        let Some(watch) = watches::find(session).await? else { return Ok(None) };
        let events =
            watches::missing_events(session).await?.into_iter().take(count).map(|event| SkippedEvent {
                id: event.id.to_string(),
                key: String::from_utf8_lossy(&event.key).into_owned(),
                position: event.place.to_string(),
            });

        Ok(Some(Self {
            unchecked: watch.unchecked(),
            missing: watch.missing,
            missing_events: events.collect(),
            registration: watch.registration.clone(),
            watch,
        }))
    }

    fn show(&self) {
        if let Some(Unchecked { reason, .. }) = &self.unchecked {
            field("unchecked", reason);
        }
        field("missing", &self.missing.to_string());
        for SkippedEvent { id, key, position } in &self.missing_events {
            field("", &format!("event {id}, key {key}, at {position}"));
        }
    }
}

#[derive(Serialize)]
struct FailedEvent {
    id: i64,
    key: String,
    state: &'static str,
    attempts: usize,
    error: String,
    cause: Cause,
    topic: String,
    event_type: String,
    stored_at: String,
    blocks: i64,
}

impl FailedEvent {
    fn new(failure: Failure) -> anyhow::Result<Self> {
        Ok(Self {
            id: failure.target.id.parse()?,
            key: failure.aggregate_id,
            state: failure.state,
            attempts: failure.attempts,
            error: failure.reason,
            cause: failure.cause,
            topic: failure.topic,
            event_type: failure.event_type,
            stored_at: failure.failed_at,
            blocks: failure.blocks,
        })
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let database = args.selector.database().await?;
    let mut pool = Pool::default();
    let mut reports = Vec::new();
    let statuses = args.selector.all_known(&database).await?;
    let client = database.open().await?;
    let advisor = args.selector.databases.advisor().await;
    for (consumer, status) in statuses {
        let failures = waiting_failures(&mut pool, &database, &consumer, args.count as usize).await?;
        let events = failures.into_iter().map(FailedEvent::new).collect::<anyhow::Result<_>>()?;
        let session = Session::new(&client, &consumer);
        let watch = WatchReport::read(session, args.count as usize).await?;
        let awaiting_replay = awaiting_replay(session).await?;
        let stop =
            stop_reason(session).await?.map(|reason| Stop::new(&reason, &advisor.for_inbox(&database)));
        reports.push(Report { consumer, status, events, watch, awaiting_replay, stop });
    }

    if args.json {
        line(serde_json::to_string_pretty(&reports)?);
    } else if reports.is_empty() {
        note("no consumer is registered in this database");
    } else {
        for report in reports {
            let consumer = report.consumer.clone();
            let advice = Advice { options: advisor.for_consumer(&consumer, &database) };
            explain(&args.selector, &database, Session::new(&client, &consumer), &advice, report).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Shows `report` with the consumer's members and lag, and offers the repairs.
async fn explain(
    selector: &ConsumerSelector,
    database: &Database,
    session: Session<'_>,
    advice: &Advice,
    mut report: Report,
) -> anyhow::Result<()> {
    let watch = report.watch.as_ref().map(|report| &report.watch);
    let read_group = async {
        let kafka = selector.kafka(database)?;
        let read = GroupState::read(session, &kafka, &report.status, watch.map(|watch| &watch.registration));
        anyhow::Ok(timeout(GROUP_TIMEOUT, read).await.context("Kafka does not answer")??)
    };
    let read_expired = async {
        let kafka = selector.kafka(database)?;
        let read = ExpiredLetters::of_consumer(database, &kafka, session.consumer);
        anyhow::Ok(timeout(GROUP_TIMEOUT, read).await.context("Kafka does not answer")??)
    };
    let (group, expired) = tokio::join!(read_group, read_expired);
    report.status.gaps.extend(expired.iter().flatten().map(ExpiredLetters::to_string));

    let status = &report.status;
    let pause = if status.is_paused { describe_pause(session).await? } else { None };

    show_state(&report, pause.as_deref());
    match &group {
        Ok(group) => show_group(group, report.awaiting_replay > Some(0)),
        Err(error) => field("group", &format!("unknown: {error:#}")),
    }
    show_inbox(&report, &advice.options);
    if let (Ok(_), Err(error)) = (&group, &expired) {
        field("gap", &format!("unknown for expired dead letters: {error:#}"));
    }

    // Any other advice, such as to start or resume the consumer, would come too early.
    if let Some(Stop { purpose, command, .. }) = &report.stop {
        offer(purpose, command);
    } else {
        let is_idle =
            status.is_paused || group.as_ref().is_ok_and(|group| group.description.members.is_empty());
        if is_idle && let Some(undo) = undo_advice(report.awaiting_replay) {
            note(format_args!("Before you resume or start the consumer, {undo}."));
        }
        advice.on_status(status);
        watch.iter().for_each(|watch| advice.on_watch(watch, status));
        group.iter().for_each(|group| advice.on_group(group, status, watch));
    }
    line("");
    Ok(())
}

fn show_state(Report { consumer, status, watch, stop, .. }: &Report, pause: Option<&str>) {
    let registration = match watch {
        Some(_) => "watched",
        None if status.is_registered => "registered",
        None => "not registered, which only a receiver or a watch needs",
    };
    field("consumer", consumer);
    field("state", if status.is_paused { pause.unwrap_or("paused") } else { registration });
    field("topics", &status.topics.join(", "));
    stop.iter().for_each(|stop| field("stopped", &stop.description));
    status.receiver_problem.iter().for_each(|problem| field("not ready", problem));
}

fn show_group(
    GroupState { name, description, lags, expired, has_offsets, .. }: &GroupState,
    is_replaying: bool,
) {
    // A replay from the first record sets the offsets to 0, which counts as none.
    let remark = if *has_offsets || is_replaying { "" } else { ", which has no offsets" };
    field("group", &format!("{name}{remark}"));
    field("members", &[description.members.len().to_string(), description.members.join(", ")].join("  "));
    lags.iter().for_each(|(topic, lag)| field("lag", &format!("{lag} in {topic}")));
    if *expired > 0 {
        field("expired", &format!("Kafka has deleted {expired} record(s) before the group read them"));
    }
}

/// `options` select the consumer and its database.
fn show_inbox(Report { status, events, watch, awaiting_replay, .. }: &Report, options: &str) {
    let ConsumerStatus { parked, retrying, queued, bytes, keys_behind_dead_letters, .. } = *status;
    // A Rust consumer's events wait in its memory, where they cannot be counted.
    if status.held_offsets.is_empty() || status.waiting() > 0 {
        field("waiting", &format!("{parked} parked, {retrying} retrying, {queued} queued, {bytes} bytes"));
    }
    watch.iter().for_each(WatchReport::show);
    if let Some(count @ 1..) = awaiting_replay {
        field("replay", &format!("{count} event(s) are not applied again yet"));
    }

    let backlog: i64 = status.backlog.iter().map(|backlog| backlog.events).sum();
    if backlog > 0 {
        field("backlog", &format!("{backlog} of the queued events wait only for the handler's speed"));
    }
    if status.waiting() > 0 {
        let age = Duration::from_secs(status.oldest_age_ms.max(0).unsigned_abs() / 1000);
        field("oldest", &humantime::format_duration(age).to_string());
    }
    if keys_behind_dead_letters > 0 {
        field(
            "held keys",
            &format!("{keys_behind_dead_letters} behind dead letters; see `brewctl dlq list{options}`"),
        );
    }
    for place in &status.held_offsets {
        field("retrying", &format!("{place}; see the consumer's log"));
    }
    if !status.is_registered {
        field("dead letters", &format!("see `brewctl dlq list{options}`"));
    }
    merge_gaps(&status.gaps).iter().for_each(|gap| field("gap", gap));
    status.pruning_problem.iter().for_each(|problem| field("not pruned", problem));

    if !events.is_empty() {
        show_events(events);
    }
    if status.without_proof > 0 {
        note(format_args!("warning: {NO_PROOF_ADVICE}"));
    }
    if parked + retrying > events.len() as i64 {
        note(format_args!("listed {} of {} failed events; see --count", events.len(), parked + retrying));
    }
}

fn show_events(events: &[FailedEvent]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["id", "topic", "key", "state", "attempts", "blocks", "error"]);

    for event in events {
        table.add_row([
            event.id.to_string(),
            printable(&event.topic),
            printable(&event.key),
            event.state.to_owned(),
            event.attempts.to_string(),
            event.blocks.to_string(),
            printable(&event.error),
        ]);
    }
    line(table);
}
