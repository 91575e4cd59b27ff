//! Lists failures and acts on events, for both the pages and the API.

use database::Decider;
use operations::{
    Pool,
    actions::{self, Action, Kind, Outcome, Target},
    failures::{self, FailureList, MAX_FAILURES, waiting_failures},
    status::Consumers,
    timed::{self, ReadError},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    access::Visitor,
    monitor::Samples,
    problem::{Problem, Result, panel},
    state::Console,
};

const MAX_REASON_CHARS: usize = 500;
/// The maximum number of outboxes whose failed rows are listed at once.
const MAX_OUTBOXES: usize = 20;
/// The maximum number of receivers whose waiting events are listed at once.
const MAX_RECEIVERS: usize = 20;

/// An action on a selection of events.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ActionRequest {
    pub(crate) action: Action,
    /// Up to 500 rows, waiting events and dead letters.
    pub(crate) targets: Vec<Target>,
    /// For a redrive of rows, a topic that replaces their own.
    #[serde(default)]
    pub(crate) topic: String,
    /// The reason for the audit trail. A dry run needs none.
    #[serde(default)]
    pub(crate) reason: String,
    /// Only report what the action would do.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// The failures that have not been redriven or discarded.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Failures {
    /// The parked and retrying rows of each outbox that has any.
    pub(crate) rows: Vec<FailureList>,
    /// The parked and retrying events of each receiver that has any. A parked one can also be in `dead_letters`.
    pub(crate) waiting_events: Vec<FailureList>,
    /// The dead letters of each topic that has any.
    pub(crate) dead_letters: Vec<FailureList>,
    /// The dead letter topics that were read. A consumer is unknown until it has a row in its inbox.
    pub(crate) dead_letter_topics: Vec<String>,
    /// What could not be read. If this is not empty, the lists are incomplete.
    pub(crate) problems: Vec<String>,
}

/// Lists the failures of the database or dead letter topic `only`, or of all if it is empty.
pub(crate) async fn list_failures(console: &Console, pool: &mut Pool, only: &str) -> Result<Failures> {
    let Samples { outboxes, consumers, problems } = console.monitor.samples().await;
    let mut found =
        Failures { problems: problems.iter().map(ReadError::to_string).collect(), ..Failures::default() };
    let is_wanted = |source: &str| only.is_empty() || source == only;

    let wanted = outboxes.iter().filter(|outbox| is_wanted(&outbox.name));
    let failing: Vec<_> = wanted
        .clone()
        .filter(|outbox| outbox.name == only || outbox.backlog.is_err() || outbox.failed_rows() > 0)
        .collect();
    for outbox in failing.iter().take(MAX_OUTBOXES) {
        let database = console.options.databases().select(Some(&outbox.name), "source")?;
        let read = match &outbox.backlog {
            Ok(_) => timed::read("Postgres", failures::of_outbox(pool, &database, MAX_FAILURES)).await,
            Err(problem) => Err(problem.clone()),
        };
        match read {
            Ok(failures) if failures.is_empty() => {}
            Ok(mut failures) => {
                failures::add_limits(&mut failures, &console.options.kafka).await;
                let total = if failures.len() < MAX_FAILURES { failures.len() } else { outbox.failed_rows() };
                found.rows.push(FailureList { source: database.name, consumer: None, total, failures });
            }
            Err(problem) => found.problems.push(format!("{}: {problem}", outbox.name)),
        }
    }
    if failing.len() > MAX_OUTBOXES {
        found.problems.push(format!("Only {MAX_OUTBOXES} of {} failing outboxes are listed.", failing.len()));
    }

    add_waiting_events(&mut found, console, pool, &consumers, only).await;

    let topics = consumers.dead_letters.iter().filter(|list| is_wanted(&list.source));
    found.dead_letter_topics.extend(topics.clone().map(|list| list.source.clone()));
    found
        .dead_letters
        .extend(topics.clone().filter(|list| list.total > 0).map(|list| FailureList::clone(list)));
    found.problems.extend(consumers.problems.iter().map(ReadError::to_string));
    let is_inbox = consumers.all.iter().any(|consumer| consumer.statuses.contains_key(only));
    if wanted.count() + topics.count() == 0 && !is_inbox && !only.is_empty() && found.problems.is_empty() {
        return Err(Problem::invalid(
            "source: must be an outbox, or an inbox or a dead letter topic that the console has found",
        ));
    }
    Ok(found)
}

async fn add_waiting_events(
    found: &mut Failures,
    console: &Console,
    pool: &mut Pool,
    consumers: &Consumers,
    only: &str,
) {
    let databases = console.options.databases();
    let mut receivers = 0;
    for consumer in &consumers.all {
        for (source, status) in &consumer.statuses {
            let sampled = (status.parked + status.retrying) as usize;
            let is_wanted = only.is_empty() || source == only;
            if sampled == 0 || !is_wanted {
                continue;
            }
            // A tenant can have been removed since the sample.
            let Ok(database) = databases.select(Some(source), "source") else { continue };
            receivers += 1;
            if only.is_empty() && receivers > MAX_RECEIVERS {
                found.problems.push(format!("Only {MAX_RECEIVERS} failing receivers are listed."));
                return;
            }

            match panel(source, waiting_failures(pool, &database, &consumer.name, MAX_FAILURES)).await {
                Ok(failures) if failures.is_empty() => {}
                Ok(failures) => found.waiting_events.push(FailureList {
                    source: source.clone(),
                    consumer: Some(consumer.name.clone()),
                    total: if failures.len() < MAX_FAILURES { failures.len() } else { sampled },
                    failures,
                }),
                Err(problem) => found.problems.push(format!("{}: {problem}", consumer.name)),
            }
        }
    }
}

pub(crate) async fn perform(
    console: &Console,
    visitor: &Visitor,
    request: &ActionRequest,
) -> Result<Vec<Outcome>> {
    let ActionRequest { action, targets, topic, reason, dry_run } = request;
    let databases = &console.options.databases();
    let kafka = &console.options.kafka;
    let decider = decider(visitor, if *dry_run { "dry run" } else { reason })?;
    let exclusive = console.action.lock().await;
    let outcomes = match action {
        _ if topic.is_empty() => {
            actions::perform(databases, kafka, *action, targets, decider, *dry_run).await?
        }
        Action::Redrive => actions::reroute(databases, kafka, topic, targets, decider, *dry_run).await?,
        _ => return Err(Problem::invalid("topic: applies only to a redrive")),
    };
    drop(exclusive);
    let may_have_changed = |kind| !dry_run && targets.iter().any(|target| target.kind == kind);
    if may_have_changed(Kind::Row) {
        console.monitor.outboxes.refresh().await;
    }
    if may_have_changed(Kind::DeadLetter) || may_have_changed(Kind::WaitingEvent) {
        console.monitor.consumers.refresh().await;
    }
    Ok(outcomes)
}

pub(crate) fn decider<'a>(visitor: &'a Visitor, reason: &'a str) -> Result<Decider<'a>> {
    let why = reason.trim();
    if !(1..=MAX_REASON_CHARS).contains(&why.chars().count()) || why.contains(char::is_control) {
        return Err(Problem::invalid(format!(
            "reason: must be one line of 1 to {MAX_REASON_CHARS} characters"
        )));
    }
    Ok(Decider { who: visitor.caller.subject(), why })
}
