//! Reads the consumers that `brewctl inbox watch` has registered, and the events that they have skipped.

use std::{sync::LazyLock, time::Duration};

use events::Place;
use serde::Serialize;
use tokio_postgres::{Client, Error, Row, types::Type};
use uuid::Uuid;

use crate::{gaps::merge_gaps, session::Session};

/// A check is overdue after twice its delay plus this time. A restarted console needs one delay to resume.
const GRACE: Duration = Duration::from_secs(30);
/// `inbox_prune` refuses to delete younger ids.
pub const YOUNGEST_PRUNED: Duration = Duration::from_hours(24);

const IS_READABLE: &str = "
    select bool_and(has_table_privilege(to_regclass(name), 'select') is true)
      from unnest(array['inbox_watches', 'inbox_cursors', 'inbox_missing', 'processed_outbox_ids']) name";

static WATCHES: LazyLock<String> = LazyLock::new(|| expand(include_str!("../sql/watches.sql")));
static MISSING: LazyLock<String> = LazyLock::new(|| {
    expand(
        "select * from inbox_missing m where consumer = $1 and :is_missing order by topic, partition, record_offset",
    )
});
static RESOLVED: LazyLock<String> = LazyLock::new(|| {
    expand("select event_id from inbox_missing m where consumer = $1 and not (:is_missing)")
});

fn expand(sql: &str) -> String {
    sql.replace(":is_missing", include_str!("../sql/is_missing.sql"))
}

/// What an operator has declared about a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Registration {
    /// The consumer's name in the inbox.
    pub consumer: String,
    /// Its Kafka consumer group.
    pub group: String,
    /// The topics to check.
    pub topics: Vec<String>,
    /// The header whose value the consumer passes to `inbox_accept`.
    pub id_header: String,
    /// The event types that the consumer skips without storing their ids.
    pub ignored_types: Vec<String>,
    /// The topics that the group reads without the inbox.
    pub ignored_topics: Vec<String>,
    /// A record is compared this long after the group has passed it.
    #[serde(skip)]
    pub delay: Duration,
}

/// A registered consumer, and the state of its check.
#[derive(Clone, Debug)]
pub struct Watch {
    /// The operator's declaration.
    pub registration: Registration,
    /// The number of skipped events that are neither applied nor discarded.
    pub missing: usize,
    /// Describes the records that could not be checked, until an operator accepts them.
    pub gaps: Vec<String>,
    /// Whether the check waits for records from before the registration, which the group may never read.
    pub has_unread_start: bool,
    problem: Option<String>,
    was_checked: bool,
    /// How far the check is behind the group, or the age of a registration that was never checked.
    age: Duration,
}

/// Why a consumer may have skipped events unnoticed.
#[derive(Clone, Debug, Serialize)]
pub struct Unchecked {
    /// The cause.
    pub reason: String,
    /// The next command.
    pub command: String,
}

impl Watch {
    /// Returns `None` only if every record was compared on time.
    #[must_use]
    pub fn unchecked(&self) -> Option<Unchecked> {
        let Registration { consumer, delay, .. } = &self.registration;
        let unchecked = |reason: String, command: String| Some(Unchecked { reason, command });
        let seconds = self.age.as_secs();

        if !self.gaps.is_empty() {
            return unchecked(
                merge_gaps(&self.gaps).join("; "),
                format!("brewctl inbox accept-gap --of {consumer} --why REASON"),
            );
        }
        if let Some(problem) = &self.problem {
            return unchecked(problem.clone(), format!("brewctl inbox verify --of {consumer}"));
        }
        if !self.was_checked {
            let reason =
                format!("no console has checked it yet; the first check takes {} s", delay.as_secs());
            return unchecked(reason, "brewctl console".to_owned());
        }
        if self.needs_console() {
            let reason = format!("its check is {seconds} s behind, so the console is stopped or catching up");
            return unchecked(reason, "brewctl console".to_owned());
        }
        None
    }

    /// Whether no console has checked the watch on time.
    #[must_use]
    pub fn needs_console(&self) -> bool {
        !self.was_checked || self.age > 2 * self.registration.delay + GRACE
    }

    /// Whether the check is so far behind that the inbox may have pruned the ids of records after the cursors.
    #[must_use]
    pub fn may_meet_pruned_ids(&self) -> bool {
        self.age > YOUNGEST_PRUNED
    }

    fn read(row: &Row) -> Result<Self, Error> {
        let age_seconds: Option<f64> = row.try_get("age_seconds")?;
        let registration = Registration {
            consumer: row.try_get("consumer")?,
            group: row.try_get("consumer_group")?,
            topics: row.try_get("topics")?,
            id_header: row.try_get("id_header")?,
            ignored_types: row.try_get("ignored_types")?,
            ignored_topics: row.try_get("ignored_topics")?,
            delay: Duration::from_millis(row.try_get::<_, i64>("delay_ms")?.unsigned_abs()),
        };

        Ok(Self {
            registration,
            missing: row.try_get::<_, i64>("missing")? as usize,
            gaps: row.try_get("gaps")?,
            has_unread_start: row.try_get("has_unread_start")?,
            problem: row.try_get("problem")?,
            was_checked: row.try_get("was_checked")?,
            age: Duration::try_from_secs_f64(age_seconds.unwrap_or_default()).unwrap_or_default(),
        })
    }
}

/// An event that a consumer group has passed, and that its inbox lacks.
#[derive(Clone, Debug)]
pub struct MissingEvent {
    /// Where the event's record is.
    pub place: Place,
    /// The id as the inbox would store it.
    pub id: Uuid,
    /// The value of the header `outbox-id`.
    pub outbox_id: Option<i64>,
    /// The start of the record's key.
    pub key: Vec<u8>,
}

impl std::fmt::Display for MissingEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "event {}, key {}, at {}", self.id, String::from_utf8_lossy(&self.key), self.place)
    }
}

/// Returns no watch if the database has no inbox, or if this role may not read the tables.
pub async fn all(client: &Client) -> Result<Vec<Watch>, Error> {
    select(client, None).await
}

/// Returns the watch of the session's consumer.
pub async fn find(session: Session<'_>) -> Result<Option<Watch>, Error> {
    Ok(select(session.client, Some(session.consumer)).await?.pop())
}

async fn select(client: &Client, consumer: Option<&str>) -> Result<Vec<Watch>, Error> {
    if !client.query_typed_one(IS_READABLE, &[]).await?.try_get::<_, bool>(0)? {
        return Ok(Vec::new());
    }
    client.query_typed(&WATCHES, &[(&consumer, Type::TEXT)]).await?.iter().map(Watch::read).collect()
}

/// Lists the skipped events that the console has found, and that are neither applied nor discarded.
pub async fn missing_events(session: Session<'_>) -> Result<Vec<MissingEvent>, Error> {
    let read = |row: &Row| {
        let place = Place {
            topic: row.try_get("topic")?,
            partition: row.try_get("partition")?,
            offset: row.try_get("record_offset")?,
        };
        Ok(MissingEvent {
            place,
            id: row.try_get("event_id")?,
            outbox_id: row.try_get("outbox_id")?,
            key: row.try_get("key")?,
        })
    };
    session.query(&MISSING, &[]).await?.iter().map(read).collect()
}

/// Returns the ids of the skipped events that are in the inbox now.
pub async fn resolved_events(session: Session<'_>) -> Result<Vec<Uuid>, Error> {
    session.query(&RESOLVED, &[]).await?.iter().map(|row| row.try_get("event_id")).collect()
}

/// Deletes the rows of resolved events. They would count again once their ids are pruned.
pub async fn forget(session: Session<'_>, events: &[Uuid]) -> Result<(), Error> {
    let sql = "delete from inbox_missing where consumer = $1 and event_id = any ($2)";
    session.query(sql, &[(&events, Type::UUID_ARRAY)]).await.map(drop)
}
