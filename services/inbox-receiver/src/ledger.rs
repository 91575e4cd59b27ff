//! The receiver's view of the application's database: which events are applied, which keys are held, and the offsets.
//!
//! Every query also reads the database's **incarnation**. If that changes during a round, the database may have lost
//! applied events. The round then ends, so that no later event of their keys is delivered before them.

use std::{
    convert::Infallible,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use events::Place;
use inbox::internal::INCARNATION;
use messaging::{
    Step,
    internal::{Restart, count_retry},
};
use runtime::Health;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, QueryResult, Statement, Value};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, sleep},
};
use uuid::Uuid;

static LOOK_UP: LazyLock<String> =
    LazyLock::new(|| include_str!("../sql/look_up.sql").replace(":incarnation", &INCARNATION));
static PROVE: LazyLock<String> =
    LazyLock::new(|| include_str!("../sql/prove.sql").replace(":incarnation", &INCARNATION));
const RELEASE: &str = "
    delete from dead_letter_waits
     where (consumer, topic, aggregate_id, partition, record_offset) = ($1, $2, $3, $4, $5)";

const MAX_LOOKUPS: usize = 1000;
/// While the handler is fully used, lookups wait this long for others, because a query costs more than its rows.
const LINGER: Duration = Duration::from_millis(10);
/// A request is sent only if the incarnation was read this recently. No restore is that quick.
const FRESH_FOR: Duration = Duration::from_millis(250);
const HEALTH_PART: &str = "inbox";

#[derive(Clone)]
pub(crate) struct Event {
    /// `None` if the record has no valid id.
    pub(crate) id: Option<Uuid>,
    /// `None` if the record's key is null.
    pub(crate) key: Option<String>,
    pub(crate) first_place: Place,
}

pub(crate) struct State {
    pub(crate) is_applied: bool,
    /// The offset of the first dead letter that holds the event's key.
    pub(crate) first_dead_letter: Option<i64>,
}

pub(crate) struct Lookup {
    event: Event,
    answer: oneshot::Sender<State>,
}

struct Incarnation {
    value: String,
    read_at: Instant,
}

pub(crate) struct Ledger {
    db: DatabaseConnection,
    consumer: &'static str,
    health: Health,
    incarnation: Mutex<Option<Incarnation>>,
    lookups: mpsc::Sender<Lookup>,
    queued: tokio::sync::Mutex<mpsc::Receiver<Lookup>>,
    /// A delivery is not polled while the offsets are stored, so deliveries must not hold all connections.
    writing: tokio::sync::Mutex<()>,
}

impl Ledger {
    pub(crate) fn new(db: DatabaseConnection, consumer: &'static str, health: Health) -> Self {
        let (lookups, queued) = mpsc::channel(MAX_LOOKUPS);
        health.not_ready(HEALTH_PART, "not checked yet");
        Self {
            db,
            consumer,
            health,
            incarnation: Mutex::default(),
            lookups,
            queued: queued.into(),
            writing: ().into(),
        }
    }

    pub(crate) fn forget_incarnation(&self) {
        *self.incarnation() = None;
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.incarnation().as_ref().is_some_and(|known| known.read_at.elapsed() < FRESH_FOR)
    }

    pub(crate) async fn look_up(&self, event: &Event) -> Result<State, Restart> {
        let (answer, answered) = oneshot::channel();
        let _reported_below = self.lookups.send(Lookup { event: event.clone(), answer }).await;
        answered.await.map_err(|_| Restart::default())
    }

    /// Answers the lookups of all keys, many in one query. `requests` limits the requests to the handler.
    pub(crate) async fn answer_lookups(&self, requests: &Semaphore) -> Infallible {
        let mut queued = self.queued.lock().await;
        loop {
            let mut batch = Vec::new();
            queued.recv_many(&mut batch, MAX_LOOKUPS).await;
            let linger_until = Instant::now() + LINGER;
            while requests.available_permits() == 0 && Instant::now() < linger_until {
                sleep(Duration::from_millis(1)).await;
            }
            batch.extend(std::iter::from_fn(|| queued.try_recv().ok()).take(MAX_LOOKUPS));
            // After an error, the dropped senders end the round.
            let _reported = self.attempt(self.answer(batch)).await;
        }
    }

    async fn answer(&self, batch: Vec<Lookup>) -> Result<(), DbErr> {
        let events = || batch.iter().map(|lookup| &lookup.event);
        let ids: Vec<Uuid> = events().map(|event| event.id.unwrap_or_default()).collect();
        let topics: Vec<String> = events().map(|event| event.first_place.topic.clone()).collect();
        let keys: Vec<String> = events().map(|event| event.key.clone().unwrap_or_default()).collect();
        let partitions: Vec<i32> = events().map(|event| event.first_place.partition).collect();
        let rows = self
            .query(&self.db, &LOOK_UP, [ids.into(), topics.into(), keys.into(), partitions.into()])
            .await?;
        for (Lookup { event, answer }, row) in batch.into_iter().zip(rows) {
            let is_applied = event.id.is_some() && row.try_get("", "is_applied")?;
            let _round_may_be_over =
                answer.send(State { is_applied, first_dead_letter: row.try_get("", "first_dead_letter")? });
        }
        Ok(())
    }

    /// Makes the dead letter of `event` hold back its key.
    pub(crate) async fn hold(&self, Event { key, first_place, .. }: &Event) -> Result<(), Restart> {
        let _alone = self.writing.lock().await;
        let insert = async {
            let inserted =
                inbox::record_dead_letter(&self.db, self.consumer, key.as_deref(), first_place, None).await;
            inserted.map_err(|error| DbErr::Custom(telemetry::chain(&error)))
        };
        self.attempt(insert).await
    }

    /// Undoes [`Self::hold`], after `event` was applied.
    pub(crate) async fn release(&self, event: &Event) -> Result<(), Restart> {
        let _alone = self.writing.lock().await;
        let Event { key, first_place: Place { topic, partition, offset }, .. } = event.clone();
        let values = [topic.into(), key.into(), partition.into(), offset.into()];
        self.attempt(self.query(&self.db, RELEASE, values)).await.map(drop)
    }

    /// Checks the ids in the transaction that stores the offsets, because a restore can come between two transactions.
    pub(crate) async fn store(&self, steps: &[Step], applied: Vec<Uuid>) -> Result<(), Restart> {
        let transact = async {
            let tx = database::session::begin_on_pool(&self.db).await?;
            for row in self.query(&tx, &PROVE, [applied.into()]).await? {
                if !row.try_get::<bool>("", "is_proved")? {
                    return Err(DbErr::Custom("the inbox has lost applied events".to_owned()));
                }
            }
            let steps = steps.iter().map(|Step { topic, partition, from, to, .. }| {
                (Place { topic: topic.clone(), partition: *partition, offset: *from }, *to)
            });
            let behind = inbox::advance_offsets(&tx, self.consumer, self.consumer, steps.collect()).await?;
            if behind.is_empty() {
                tx.commit().await?;
            }
            Ok(behind)
        };
        let behind = self.attempt(transact).await?;
        if !behind.is_empty() {
            return Err(Restart(
                behind.iter().map(|place| (place.topic.as_str(), place.partition, place.offset)).collect(),
            ));
        }
        self.health.ready(HEALTH_PART);
        Ok(())
    }

    /// Passes the consumer's name as `$1`. Fails if the result shows a new incarnation.
    async fn query<const N: usize>(
        &self,
        db: &impl ConnectionTrait,
        sql: &str,
        values: [Value; N],
    ) -> Result<Vec<QueryResult>, DbErr> {
        let read_at = Instant::now();
        let values = [self.consumer.into()].into_iter().chain(values);
        let rows = db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
        if let Some(row) = rows.first() {
            let value: String = row.try_get("", "incarnation")?;
            let mut known = self.incarnation();
            if known.as_ref().is_some_and(|known| known.value != value) {
                return Err(DbErr::Custom("the database was restarted or restored".to_owned()));
            }
            *known = Some(Incarnation { value, read_at });
        }
        Ok(rows)
    }

    async fn attempt<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, Restart> {
        database::with_timeout(work).await.map_err(|error| {
            tracing::warn!(%error, "failed to use the inbox; retrying from its stored offsets");
            self.health.not_ready(HEALTH_PART, "unavailable: run `inbox-receiver doctor`");
            count_retry(self.consumer, "database");
            Restart::default()
        })
    }

    fn incarnation(&self) -> MutexGuard<'_, Option<Incarnation>> {
        self.incarnation.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
