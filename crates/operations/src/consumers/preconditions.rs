//! The checks and the transaction that a replay and a rename share. An **objection** is the text of a refusal.

use inbox::{Session, watches};
use messaging::KafkaOptions;
use tokio_postgres::{Client, Transaction, error::SqlState, types::Type};

use crate::{
    Database, Error, Result,
    dead_letters::{Subscription, index},
    error::Context,
};

const IS_SHOP: &str = "select to_regclass('restore_check') is not null";

const MISSING_RIGHTS: &str = "
    select format('%s on %s', upper(privilege), name) as missing
      from unnest($1, $2) as wanted (name, privileges), unnest(string_to_array(privileges, ', ')) privilege
     where has_table_privilege(to_regclass(name), privilege) is not true";

/// Counts the waiting events of the keys $3, or of all keys. A receiver's waiting event can have a hold too.
const WAITING: &str = "
    with keys as (select array(select inbox_text(key) from unnest($3) key) as texts)
    select greatest((select count(*) from inbox_waiting
                      where consumer = $1 and topic = any ($2) and (texts = '{}' or aggregate_id = any (texts))),
                    (select count(*) from dead_letter_waits
                      where consumer = $1 and topic = any ($2) and (texts = '{}' or aggregate_id = any (texts))))
           as events
      from keys";

/// The seed keeps the inboxes of different schemas apart.
const LOCK: &str =
    "select pg_advisory_xact_lock(hashtextextended($1, 'inbox_replays'::regclass::oid::bigint))";

/// A change that a crash undoes would let the consumer start, although Kafka's offsets have changed.
const SETTINGS: &str = "
    set local lock_timeout = '10s';
    select set_config('synchronous_commit', 'on', true) where current_setting('synchronous_commit') = 'off'";

/// Fails if the database belongs to one of the shop's services.
pub(crate) async fn refuse_shop(client: &Client, command: &str) -> Result<()> {
    if client.query_typed_one(IS_SHOP, &[]).await?.try_get(0)? {
        return Err(Error::Invalid(format!(
            "the shop's services refuse a {command}, because their sagas cannot be undone or repeated"
        )));
    }
    Ok(())
}

/// Fails unless this role has all `rights`. Each is a table and a list such as `select, update`.
pub(crate) async fn require_rights(client: &Client, rights: &[(&str, &str)]) -> Result<()> {
    let (tables, privileges): (Vec<&str>, Vec<&str>) = rights.iter().copied().unzip();
    let mut missing = Vec::<String>::new();
    for row in client
        .query_typed(MISSING_RIGHTS, &[(&tables, Type::TEXT_ARRAY), (&privileges, Type::TEXT_ARRAY)])
        .await?
    {
        missing.push(row.try_get("missing")?);
    }

    if missing.is_empty() {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "this role lacks {}; `brewctl migrate --inbox --operator-role ROLE` grants that",
        missing.join(", ")
    )))
}

/// Objects if one of `keys` has a waiting event, a hold, a missing event or an unresolved dead letter in `topics`.
/// An empty `keys` means every key.
pub(crate) async fn failures_objection(
    session: Session<'_>,
    database: &Database,
    kafka: &KafkaOptions,
    topics: &[String],
    keys: &[String],
) -> Result<Option<String>> {
    let keys = Vec::from_iter(keys.iter().map(String::as_bytes));
    let rows = session.query(WAITING, &[(&topics, Type::TEXT_ARRAY), (&keys, Type::BYTEA_ARRAY)]).await?;
    let waiting: i64 = rows[0].try_get("events")?;

    let mut missing = Vec::new();
    if watches::find(session).await?.is_some() {
        missing = watches::missing_events(session).await?;
    }
    missing.retain(|event| {
        topics.contains(&event.place.topic) && (keys.is_empty() || keys.contains(&event.key.as_slice()))
    });

    let mut letters = 0;
    for topic in topics {
        let subscription = Subscription::new(database, topic, session.consumer);
        let name = subscription.dead_letter_topic();
        let unresolved = match index::read(session.client, kafka, &subscription).await {
            Err(Error::Kafka(messaging::Error::NoTopic(_))) => continue,
            index => index.context(read_failure(&name))?.unresolved,
        };
        let is_selected =
            |entry: &&index::Entry| keys.is_empty() || keys.iter().any(|key| entry.has_key(key));
        letters += unresolved.iter().filter(is_selected).count();
    }

    let counts = [
        (waiting as usize, "waiting event(s)"),
        (missing.len(), "missing event(s)"),
        (letters, "open dead letter(s)"),
    ];
    let found = Vec::from_iter(
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")),
    );
    Ok((!found.is_empty()).then(|| {
        format!(
            "{} has {}; redrive or discard them first, as `brewctl inbox status` and `brewctl dlq list` show",
            session.consumer,
            found.join(" and ")
        )
    }))
}

/// The context of an error while `topic` is read.
pub(crate) fn read_failure(topic: &str) -> String {
    format!("cannot read {topic}, which needs Read on that topic and Describe on the group brew-reader")
}

/// Begins a transaction that commits durably, and that waits for a lock at most ten seconds.
pub(crate) async fn begin_change(client: &mut Client) -> Result<Transaction<'_>> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute(SETTINGS).await?;
    Ok(tx)
}

/// Excludes other replays and renames of the consumer until the transaction ends. It sets the lock timeout of
/// [`begin_change`].
pub(crate) async fn lock_consumer(session: Session<'_>) -> Result<()> {
    session.client.batch_execute(SETTINGS).await?;
    match session.query(LOCK, &[]).await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Err(Error::Unfinished(format!(
            "another replay or rename of {} is running; wait until it ends",
            session.consumer
        ))),
        locked => Ok(locked.map(drop)?),
    }
}
