//! Runs the receiver's jobs in the application's database. They share one connection and never overlap, so each check
//! sees all earlier changes.

mod connection;
mod jobs;
mod usage;
mod waiting;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
    time::Duration,
};

use inbox::{
    Parameters,
    changes::stop_reason,
    waiting::{delete, promote, reconcile},
};
use messaging::TopicPartition;
use tokio_postgres::{Row, types::Type};
use uuid::Uuid;

use crate::{
    event::Partition,
    rules::{
        Changes, Run, Share, Standing, Ticket,
        position::{self, Gap, Start, StoredOffset, StoredOffsets},
    },
    settings::Settings,
    start_time,
};
use connection::{Connection, column};
pub(crate) use connection::{Error, expand};
pub(crate) use jobs::{ActivePartition, Finished, Job, Limited, NewPartition, Save, Saved, Started};
use usage::Usage;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

static CHECK: LazyLock<String> = LazyLock::new(|| expand(include_str!("../../sql/check.sql")));
static ADVANCE: LazyLock<String> = LazyLock::new(|| expand(include_str!("../../sql/advance.sql")));
const REGISTER: &str = "
    insert into inbox_consumers as c (consumer, topics)
    select $1, $2 where not exists (select from inbox_stop_reason($1))
        on conflict on constraint inbox_consumers_pkey
        do update set topics = array(select distinct unnest(c.topics || $2) order by 1)
    returning consumer";
const LOCK_OFFSET: &str = "
    select next_offset, topic_id, generation from inbox_offsets
     where (consumer, consumer_group, topic, partition) = ($1, $1, $2, $3) for update";
const ALL_OFFSETS: &str = "
    select topic, partition, next_offset, topic_id, generation from inbox_offsets
     where (consumer, consumer_group) = ($1, $1)";
/// `start_from` does not apply to a partition that was added after the consumer had started to read its topic.
const IS_ADDED: &str = "
    select from inbox_offsets
     where (consumer, consumer_group, topic) = ($1, $1, $2) and first_partition_count <= $3 limit 1";
const RECORD_GAP: &str = "
    update inbox_offsets set gap = left(concat_ws('; ', gap, $4), 1000), gap_end = coalesce($5, gap_end)
     where (consumer, consumer_group, topic, partition) = ($1, $1, $2, $3) and (gap_end < $5) is not false
    returning gap";

pub(crate) struct Store {
    settings: &'static Settings,
    connection: Connection,
    usage: Usage,
}

impl Store {
    /// Registers the consumer each time, because a restore can remove the registration.
    pub(crate) async fn open(settings: &'static Settings) -> Result<Self, Error> {
        let connection = Connection::open(settings).await?;
        if connection.session().query(REGISTER, &[(&settings.topics, Type::TEXT_ARRAY)]).await?.is_empty() {
            return Err(Error::Stopped);
        }
        Ok(Self { settings, connection, usage: Usage::default() })
    }

    /// After an error, the store must be dropped.
    pub(crate) async fn run(&mut self, job: Job) -> Result<Finished, Error> {
        Ok(match job {
            Job::Start(partitions) => Finished::Started(self.start(partitions).await?),
            Job::Check(tickets) => Finished::Checked { standings: self.check(&tickets).await?, tickets },
            Job::Save(save) => Finished::Saved(self.save(*save).await?),
        })
    }

    async fn start(&mut self, partitions: Vec<NewPartition>) -> Result<Vec<Started>, Error> {
        self.usage = Usage::default();
        let session = self.connection.session();
        let mut expired = self.expired_times(&partitions).await?;
        let mut started = Vec::new();

        self.connection.begin().await?;
        for NewPartition { name, mut log, truncated_at } in partitions {
            let place: &Parameters<'_> = &[(&name.topic, Type::TEXT), (&name.partition, Type::INT4)];
            let rows = session.query(LOCK_OFFSET, place).await?;
            if rows.is_empty() && !session.query(IS_ADDED, place).await?.is_empty() {
                log.at_time = log.start;
            }
            let stored = rows.first().map(stored_offset).transpose()?;
            let Start { offset, gap } = position::start(stored, &log, truncated_at, expired.remove(&*name));
            let rows = session
                .query(
                    include_str!("../../sql/start.sql"),
                    &[
                        (&name.topic, Type::TEXT),
                        (&name.partition, Type::INT4),
                        (&offset, Type::INT8),
                        (&log.topic_id.map(Uuid::from_u128), Type::UUID),
                        (&gap.is_some_and(Gap::starts_generation), Type::BOOL),
                        (&log.partitions, Type::INT4),
                    ],
                )
                .await?;
            self.record_gap(&name, gap).await?;
            started.push(Started { name, offset, generation: rows[0].try_get("generation")? });
        }

        // A rename leaves no rows under the old name, so the partitions would look new.
        if stop_reason(session).await?.is_some() {
            return Err(Error::Stopped);
        }
        self.connection.commit().await?;
        Ok(started)
    }

    /// Queries Kafka only for the topics in which `start_from` applies to a partition that has lost records.
    async fn expired_times(
        &self,
        partitions: &[NewPartition],
    ) -> Result<BTreeMap<TopicPartition, Gap>, Error> {
        let Some(since_ms) = self.settings.start_from else { return Ok(BTreeMap::new()) };
        let stored = self.all_offsets().await?;

        let suspects =
            partitions.iter().filter(|new| new.log.may_have_expired() && !stored.contains_key(&*new.name));
        let topics = BTreeSet::from_iter(suspects.map(|new| new.name.topic.clone()));
        Ok(start_time::find_gaps(self.settings, topics, since_ms).await?)
    }

    async fn record_gap(&self, name: &Partition, gap: Option<Gap>) -> Result<(), Error> {
        let Some(gap) = gap else { return Ok(()) };
        let end = if let Gap::Deleted { end, .. } = gap { Some(end) } else { None };
        let recorded = self
            .connection
            .session()
            .query(
                RECORD_GAP,
                &[
                    (&name.topic, Type::TEXT),
                    (&name.partition, Type::INT4),
                    (&gap.to_string(), Type::TEXT),
                    (&end, Type::INT8),
                ],
            )
            .await?;

        if !recorded.is_empty() {
            tracing::error!(
                topic = name.topic,
                partition = name.partition,
                "{gap}; see `brewctl inbox status`"
            );
        }
        Ok(())
    }

    async fn check(&self, tickets: &[Ticket]) -> Result<Vec<Standing>, Error> {
        let events = column(tickets, |ticket| &*ticket.event);
        let rows = self
            .connection
            .session()
            .query(
                &CHECK,
                &[
                    (&column(&events, |event| event.id_to_check()), Type::UUID_ARRAY),
                    (&column(&events, |event| &event.record.topic), Type::TEXT_ARRAY),
                    (&column(&events, |event| event.record.partition), Type::INT4_ARRAY),
                    (&column(&events, |event| event.generation), Type::TIMESTAMPTZ_ARRAY),
                    (&column(&events, |event| event.partition_count), Type::INT4_ARRAY),
                    (&column(&events, |event| event.first_offset), Type::INT8_ARRAY),
                    (&column(&events, |event| event.key.as_ref().map(String::as_bytes)), Type::BYTEA_ARRAY),
                    (&column(&events, |event| event.row.is_none()), Type::BOOL_ARRAY),
                ],
            )
            .await?;

        self.connection.check_incarnation(&rows[0])?;
        let standings: Vec<&str> = rows[0].try_get("standings")?;
        Ok(column(&standings, |standing| match *standing {
            "applied" => Standing::Applied,
            "open" => Standing::Open,
            _ => Standing::Held,
        }))
    }

    async fn save(&mut self, mut save: Save) -> Result<Saved, Error> {
        let Changes { waiting, applied, .. } = &save.changes;
        self.connection.begin().await?;
        let written = waiting::write_all(self.connection.session(), waiting).await?;
        self.connection.refresh_plans(written.len() > 100);

        let session = self.connection.session();
        let written_keys = reconcile(session, &written).await?;
        let applied_rows = Vec::from_iter(applied.iter().filter_map(|event| Some(event.row?.id)));
        let applied_keys = delete(session, &applied_rows).await?;
        for partition in &save.partitions {
            self.record_gap(&partition.name, partition.gap).await?;
        }
        let state = self.advance(&save).await?;
        self.connection.commit().await?;
        promote(session, &written_keys).await?;
        promote(session, &applied_keys).await?;

        let due_priorities: Vec<i32> = state.try_get("due_priorities")?;
        let mut due: Vec<Run> = Vec::new();
        for (share, room) in Share::ALL.into_iter().zip(save.room) {
            if due_priorities.contains(&(share.priority() as i32)) {
                let runs = waiting::load(session, &save, share, room, &self.settings.id_header).await?;
                let events = runs.iter().flat_map(|run| &run.events);
                save.loaded_rows.extend(events.filter_map(|event| Some(event.row?.id)));
                due.extend(runs);
            }
        }

        let limited = self.usage.update(session, &save, &self.settings.waiting).await?;
        let all_offsets = if save.has_closed_gate { Some(self.all_offsets().await?) } else { None };
        let is_paused = state.try_get("is_paused")?;
        let must_stop = state.try_get("must_stop")?;
        Ok(Saved { offsets: save.changes.offsets, all_offsets, due, limited, is_paused, must_stop })
    }

    async fn all_offsets(&self) -> Result<StoredOffsets, Error> {
        let mut offsets = StoredOffsets::new();
        for row in self.connection.session().query(ALL_OFFSETS, &[]).await? {
            let name = TopicPartition { topic: row.try_get("topic")?, partition: row.try_get("partition")? };
            offsets.insert(name, stored_offset(&row)?);
        }
        Ok(offsets)
    }

    /// Checks the ids again, because a restore can come between their check and this transaction.
    async fn advance(&self, Save { changes, partitions, .. }: &Save) -> Result<Row, Error> {
        let mut rows = self
            .connection
            .session()
            .query(
                &ADVANCE,
                &[
                    (&column(partitions, |one| &one.name.topic), Type::TEXT_ARRAY),
                    (&column(partitions, |one| one.name.partition), Type::INT4_ARRAY),
                    (&column(partitions, |one| one.generation), Type::TIMESTAMPTZ_ARRAY),
                    (&column(partitions, |one| changes.offsets[&one.name].start), Type::INT8_ARRAY),
                    (&column(partitions, |one| changes.offsets[&one.name].end), Type::INT8_ARRAY),
                    (&changes.passed, Type::UUID_ARRAY),
                    (&column(&changes.applied, |event| event.id), Type::UUID_ARRAY),
                ],
            )
            .await?;

        let state = rows.remove(0);
        self.connection.check_incarnation(&state)?;
        if state.try_get("is_intact")? {
            return Ok(state);
        }
        Err(if state.try_get("must_stop")? { Error::Stopped } else { Error::Behind })
    }
}

fn stored_offset(row: &Row) -> Result<StoredOffset, Error> {
    let topic_id: Option<Uuid> = row.try_get("topic_id")?;
    Ok(StoredOffset {
        offset: row.try_get("next_offset")?,
        topic_id: topic_id.map(|id| id.as_u128()),
        generation: row.try_get("generation")?,
    })
}
