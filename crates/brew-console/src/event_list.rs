//! Lists recent events together with each known consumer's result.

use operations::{
    Databases, Pool,
    consumers::{ConsumerResult, EventState, consumer_results, failed_event_ids},
    dead_letters::Subscription,
    list::{self, Page, Query, Row},
    status::Consumers,
    timed,
};
use uuid::Uuid;

use crate::{problem::Result, state::Console};

/// The states `parked` and `retrying` also match at a consumer. A consumer that cannot be read only adds a problem.
pub(crate) async fn read(console: &Console, pool: &mut Pool, mut query: Query) -> Result<Page> {
    let databases = console.options.databases();
    let mut problems = Vec::new();
    let consumers =
        console.monitor.consumers.get().await.map_err(|problem| problems.push(problem)).unwrap_or_default();
    if matches!(query.state.as_str(), "parked" | "retrying") {
        let failed = timed::read(
            "the waiting events",
            failed_ids(&databases, pool, &consumers, query.state == "parked"),
        );
        query.in_state_at_consumer =
            failed.await.map_err(|problem| problems.push(problem)).unwrap_or_default();
    }

    let mut page = list::list(pool, &databases, &query).await?;
    problems.extend(
        timed::read("the consumers' results", add_results(pool, &consumers, &mut page.events)).await.err(),
    );

    page.problems.extend(problems.iter().chain(&consumers.problems).map(ToString::to_string));
    Ok(page)
}

async fn failed_ids(
    databases: &Databases,
    pool: &mut Pool,
    consumers: &Consumers,
    are_parked: bool,
) -> Result<Vec<Uuid>> {
    let mut ids = Vec::new();
    for database in databases.all() {
        if consumers
            .all
            .iter()
            .any(|one| one.statuses.get(&database.name).is_some_and(|status| status.waiting() > 0))
        {
            ids.extend(failed_event_ids(pool, database, are_parked).await?);
        }
    }
    Ok(ids)
}

/// Continues after a consumer that cannot be read, and returns the last error. That consumer's results stay unknown.
async fn add_results(pool: &mut Pool, consumers: &Consumers, rows: &mut [Row]) -> operations::Result<()> {
    for row in rows.iter_mut().filter(|row| row.state == "published") {
        let readers = consumers.all.iter().filter(|consumer| consumer.topics.contains(&row.topic));
        row.results = readers.map(|consumer| ConsumerResult::unknown(&consumer.name)).collect();
    }

    // A consumer can have one inbox per tenant. The likeliest inbox is in the schema of the event's outbox.
    let mut subscriptions = Vec::from_iter(&consumers.subscriptions);
    subscriptions.sort_by_key(|one| rows.iter().all(|row| row.outbox != one.database.name));

    let mut outcome = Ok(());
    for subscription in subscriptions {
        outcome = read_inbox(pool, consumers, subscription, rows).await.and(outcome);
    }
    outcome
}

/// Reads the results that no other inbox of the consumer has supplied.
async fn read_inbox(
    pool: &mut Pool,
    consumers: &Consumers,
    subscription: &Subscription,
    rows: &mut [Row],
) -> operations::Result<()> {
    let is_open = |result: &&mut ConsumerResult| {
        result.consumer == subscription.consumer
            && matches!(result.state, EventState::Unknown | EventState::NotApplied)
    };
    let mut ids = Vec::new();
    let mut open = Vec::new();
    for row in rows.iter_mut().filter(|row| row.topic == subscription.topic) {
        if let Some(result) = row.results.iter_mut().find(is_open) {
            ids.push(row.ids.clone());
            open.push(result);
        }
    }
    if ids.is_empty() {
        return Ok(());
    }

    let found = consumer_results(pool, subscription, &ids).await?;
    let queue = consumers.dead_letters.iter().find(|list| list.source == subscription.dead_letter_topic());
    for ((result, found), ids) in open.into_iter().zip(found).zip(&ids) {
        *result = found;
        let mut letters = queue.iter().flat_map(|list| &list.failures);
        if result.state == EventState::NotApplied
            && let Some(letter) = letters.find(|letter| letter.event_id.is_some_and(|id| ids.contains(id)))
        {
            result.set_dead_letter(letter);
        }
    }
    Ok(())
}
