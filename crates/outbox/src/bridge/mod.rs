//! Publishes from an outbox table that an application already has, whatever its columns are.
//!
//! The application's table is the **source table**. A **bridge** is a deferred trigger that appends each new row of the
//! source table to Brew's outbox. The bridge's [`Mapping`] has one SQL expression for each part of the event.
//! [`Bridge::install`] takes these steps:
//!
//! 1. **Define.** It installs Brew's outbox, and creates the bridge's functions in the outbox's schema.
//! 2. **Copy.** It appends, in chunks, the rows that the application's previous relay has not published. Each chunk's
//!    transaction also updates or deletes its source rows so that they are no longer pending. An interrupted run can
//!    therefore be repeated.
//! 3. **Activate.** One short transaction locks the source table, copies the last rows and creates the trigger.
//! 4. **Remap.** If an earlier mapping failed on some rows, it maps them again and requeues them.
//!
//! The SQL is in `sql/bridge/`. The trigger function stores the mapping, so that the bridge can be checked and
//! repaired.

mod definition;
mod guess;
mod mapping;
mod repair;
mod review;
mod script;
mod status;

use std::{collections::BTreeMap, time::Duration};

use database::{
    Migration,
    session::{begin, transaction_sql},
};
use tokio_postgres::{Client, Row, SimpleQueryMessage, error::SqlState, types::Type};

pub use guess::{Guess, guesses};
pub use mapping::Mapping;
pub use repair::{Reinstalled, RepairedBridge, pending_source_rows, reinstall, repair_bridges};
pub use review::{Remarks, review_mapping};
pub use status::{Status, bridges};

use crate::{
    install::{has_foreign_table, install_sql, retry_on_locks},
    kafka::Inherited,
    quote::quoted,
};
use definition::{Definition, Payload};
use mapping::READS_CLOCK;
use review::sends_object_id;
use script::{CONDITION, Purpose, functions, set_local_sql, trigger_is_current_sql};

/// The header that stores why a bridge could not map a row.
pub const ERROR_HEADER: &str = "outbox-bridge-error";

const CHUNK_ROWS: i64 = 10_000;
/// The source table is locked once a chunk has fewer than this number of rows.
const ACTIVATE_BELOW_ROWS: i64 = 2_000;
/// Activation fails once this many attempts have hit the statement timeout. The number is small, because each such
/// attempt blocks the writers.
const MAX_SLOW_ACTIVATIONS: u32 = 3;
/// The activation is retried for about five minutes while other transactions keep the source table locked.
const MAX_ACTIVATIONS: u32 = 300;
const ACTIVATION_PAUSE: Duration = Duration::from_millis(500);
const SAMPLE_ROWS: i64 = 5;

/// These timeouts limit how long a statement that locks the source table can block its writers.
const SHORT_TIMEOUTS: &str = "set local lock_timeout = '500ms'; set local statement_timeout = '1800ms';\n";

/// The reason why a bridge could not be created, checked or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The table, the mapping or the login is unsuitable. The message says which command-line flag to correct.
    #[error("{0}")]
    Unsuitable(String),
    /// A statement failed.
    #[error("a statement failed")]
    Database(#[from] tokio_postgres::Error),
    /// An outbox operation failed.
    #[error(transparent)]
    Outbox(#[from] crate::Error),
}

/// A source table, and the names of the objects of its bridge. The bridge need not exist yet.
#[derive(Debug, Clone)]
pub struct Bridge {
    /// The source table's quoted name, with its schema.
    table: String,
    /// The source table's quoted name, without its schema.
    alias: String,
    /// The quoted name of the source table's owner.
    owner: String,
    /// The quoted name of the outbox's schema.
    schema: String,
    /// The trigger function's name, which needs no quotes. The bridge's other functions have this name plus a suffix.
    name: String,
    /// The SQL that installs or upgrades the outbox. During a handover from Debezium, it also pauses the outbox. It can
    /// also store the layouts of the old relay.
    prepare_outbox: String,
    /// Whether pending rows are copied even if the trigger is enabled, and so may have appended them.
    copies_all: bool,
}

/// The record that a bridge would produce for one source row.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Sample {
    /// The record's topic.
    pub topic: String,
    /// The record's key.
    pub key: String,
    /// The start of the record's value, or `None` for a tombstone. Bytes that are not UTF-8 are replaced.
    pub value: Option<String>,
    /// The mapped headers. They include [`ERROR_HEADER`] if the row would be parked.
    pub headers: BTreeMap<String, String>,
}

/// The result of [`Bridge::install`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Installed {
    /// The number of pending rows that were copied before the source table was locked.
    pub copied: i64,
    /// The number of events that were mapped again and requeued, because an earlier mapping had failed on them.
    pub remapped: i64,
    /// The number of source rows that are still pending, counted up to 10,000. They were not copied, because the
    /// trigger already existed and may have appended them.
    pub left_pending: i64,
}

impl Bridge {
    /// Finds the source table named `table`. `migrations` and `schema` describe the outbox, as for
    /// [`install`](crate::install::install).
    pub async fn find(
        client: &Client,
        table: &str,
        migrations: &[Migration],
        schema: Option<&str>,
    ) -> Result<Self, Error> {
        let refuse = |why: String| Error::Unsuitable(format!("--table {table}: {why}"));
        let row = find_table(client, table).await?.map_err(refuse)?;
        let owner: String = row.try_get("owner")?;
        if !row.try_get::<_, bool>("is_owned")? {
            return Err(refuse(format!("this login is not a member of its owner, {owner}")));
        }
        if row.try_get("has_children")? {
            return Err(refuse(
                "other tables inherit from it, and would not get its trigger; bridge each of those".into(),
            ));
        }
        let home = "
            select quote_ident(coalesce($1, nspname, current_schema, 'public'))
              from to_regclass('outbox_shard') as shards
              left join pg_class c on c.oid = shards left join pg_namespace n on n.oid = relnamespace";
        let home: String = client.query_typed_one(home, &[(&schema, Type::TEXT)]).await?.try_get(0)?;
        let bridged_to: Option<&str> = row.try_get("bridged_to")?;
        if let Some(other) = bridged_to.filter(|other| *other != home) {
            return Err(refuse(format!("it is already bridged to the outbox in the schema {other}")));
        }
        if has_foreign_table(client).await? {
            return Err(refuse(
                "Brew's outbox needs its own schema; add ?schema=brew to the database URL".into(),
            ));
        }
        Ok(Self {
            table: row.try_get("name")?,
            alias: row.try_get("alias")?,
            owner,
            schema: home,
            name: row.try_get("function")?,
            prepare_outbox: install_sql(migrations, schema),
            copies_all: false,
        })
    }

    /// The source table's quoted name, with its schema.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.table
    }

    /// Returns a script that creates the bridge in one transaction.
    pub async fn sql(&self, client: &mut Client, mapping: &Mapping) -> Result<String, Error> {
        let define = self.checked_define_sql(client, mapping, Purpose::Install).await?;
        Ok(define
            + &self.copy_sql(mapping, i64::MAX)
            + &self.activate_sql(mapping)
            + "reset lock_timeout; reset statement_timeout;")
    }

    /// Tries `mapping` on a few rows, in a transaction that is rolled back. Returns the Kafka records that those rows
    /// would produce.
    ///
    /// # Errors
    /// Returns an error if the mapping is invalid, if it needs binary payloads that are not enabled, or if a statement
    /// fails.
    pub async fn try_out(&self, client: &mut Client, mapping: &Mapping) -> Result<Vec<Sample>, Error> {
        let define = self.checked_define_sql(client, mapping, Purpose::Trial).await?;
        self.run_trial(client, mapping, &define).await
    }

    /// Returns the topics that `mapping` gives to the table's rows, in a transaction that is rolled back.
    pub async fn topics(&self, client: &mut Client, mapping: &Mapping) -> Result<Vec<String>, Error> {
        let define = self.checked_define_sql(client, mapping, Purpose::Trial).await?;
        let select =
            format!("select topic from {}_topics() as topic where topic is not null", self.function());

        let tx = begin(client).await?;
        tx.batch_execute(&define).await?;
        let rows = tx.query_typed(&select, &[]).await?;
        tx.rollback().await?;
        Ok(rows.iter().map(|row| row.try_get("topic")).collect::<Result<_, _>>()?)
    }

    async fn run_trial(
        &self,
        client: &mut Client,
        mapping: &Mapping,
        define: &str,
    ) -> Result<Vec<Sample>, Error> {
        let tx = begin(client).await?;
        tx.batch_execute(&(define.to_owned() + &set_local_sql())).await?;
        let rows =
            tx.query(&format!("select * from {}_trial({SAMPLE_ROWS}::bigint)", self.function()), &[]).await?;
        tx.batch_execute(&self.copy_sql(mapping, SAMPLE_ROWS)).await?;
        tx.rollback().await?;
        Ok(rows.iter().map(Sample::from_row).collect::<Result<_, _>>()?)
    }

    /// Creates the bridge, or replaces its mapping. Call [`Self::try_out`] first, and stop the old relay.
    ///
    /// # Errors
    /// Returns an error if a statement fails, or if the attempts to lock the source table still fail after five
    /// minutes. The call can then be repeated.
    pub async fn install(&self, client: &mut Client, mapping: &Mapping) -> Result<Installed, Error> {
        let define = self.checked_define_sql(client, mapping, Purpose::Install).await?;
        let mut installed = self.define_and_activate(client, mapping, &define).await?;
        if mapping.done.is_some() {
            installed.left_pending = status::count_pending(client, &self.function(), Duration::ZERO).await?;
        }
        Ok(installed)
    }

    async fn define_and_activate(
        &self,
        client: &mut Client,
        mapping: &Mapping,
        define: &str,
    ) -> Result<Installed, Error> {
        let define = transaction_sql() + define;
        retry_on_locks(client, || client.batch_execute(&define)).await?;
        let copied = self.copy_and_activate(client, mapping).await?;
        let remapped = self.remap(client).await?;
        Ok(Installed { copied, remapped, left_pending: 0 })
    }

    async fn checked_define_sql(
        &self,
        client: &mut Client,
        mapping: &Mapping,
        purpose: Purpose,
    ) -> Result<String, Error> {
        let is_binary = self.check_mapping(client, mapping).await? != Type::JSONB;
        let payload = if is_binary { Payload::Binary } else { Payload::Jsonb };
        Ok(self.define_sql(mapping, payload, purpose) + &self.binary_payloads_sql(is_binary))
    }

    /// Returns the number of rows copied before the source table was locked.
    async fn copy_and_activate(&self, client: &Client, mapping: &Mapping) -> Result<i64, Error> {
        let activate = transaction_sql() + &self.activate_sql(mapping);
        let mut copied = 0;
        let mut attempts = 0;
        let mut slow_attempts = 0;
        loop {
            let chunk = self.copy_chunk(client, mapping).await?;
            copied += chunk;
            if chunk >= ACTIVATE_BELOW_ROWS {
                tracing::info!(copied, "copying the pending rows");
                continue;
            }
            let Err(error) = client.batch_execute(&activate).await else {
                return Ok(copied);
            };
            attempts += 1;
            match error.code() {
                Some(&SqlState::QUERY_CANCELED) => slow_attempts += 1,
                Some(&SqlState::LOCK_NOT_AVAILABLE | &SqlState::T_R_DEADLOCK_DETECTED)
                    if attempts < MAX_ACTIVATIONS => {}
                _ => return Err(error.into()),
            }
            if slow_attempts == MAX_SLOW_ACTIVATIONS {
                let why = "finding the last pending rows would block writers for over two seconds";
                return Err(Error::Unsuitable(format!(
                    "--pending: {why}; create an index for this condition"
                )));
            }
            tracing::info!("could not lock the table briefly; retrying");
            tokio::time::sleep(ACTIVATION_PAUSE).await;
        }
    }

    async fn copy_chunk(&self, client: &Client, mapping: &Mapping) -> Result<i64, tokio_postgres::Error> {
        let messages =
            client.simple_query(&(transaction_sql() + &self.copy_sql(mapping, CHUNK_ROWS))).await?;
        let count = messages.iter().rev().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        Ok(count.unwrap_or_default())
    }

    async fn remap(&self, client: &mut Client) -> Result<i64, Error> {
        let tx = begin(client).await?;
        // Put pg_temp last, because the mapping could create a temporary table that hides one of Brew's.
        let lock = format!(
            "set local search_path = {}, pg_temp; set local lock_timeout = '30s';
             select from outbox_shard order by shard for update",
            self.schema
        );
        tx.batch_execute(&lock).await?;
        let remap = format!(include_str!("../../sql/bridge/remap.sql"), function = self.function());
        let row = tx.query_one(&remap, &[&self.name]).await?;
        tx.execute(include_str!("../../sql/unblock.sql"), &[&row.try_get::<_, Vec<&str>>("unblocked")?])
            .await?;
        tx.commit().await?;
        Ok(row.try_get("remapped")?)
    }

    /// Lets Postgres parse each expression as the source table's owner, without running it. Returns the payload's type.
    async fn check_mapping(&self, client: &mut Client, mapping: &Mapping) -> Result<Type, Error> {
        let Bridge { table, alias, owner, .. } = self;
        if mapping.reads_clock(client).await? {
            return Err(Error::Unsuitable(format!("--pending {READS_CLOCK}")));
        }
        let rows = format!("from (table {table}) as {alias}");
        let select = |sql: &str, cast: &str| format!("select ({sql})::{cast} {rows}");
        let statements = [
            ("--key", Some(select(&mapping.key, "text"))),
            ("--topic", Some(select(&mapping.topic, "text"))),
            ("--id", mapping.id.as_deref().map(|sql| select(sql, "text"))),
            ("--type", mapping.event_type.as_deref().map(|sql| select(sql, "text"))),
            ("--headers", mapping.headers.as_deref().map(|sql| select(sql, "jsonb"))),
            ("--pending", Some(format!("select {rows} where ({})", mapping.pending()))),
            ("--order-by", Some(format!("select {rows} order by {}", mapping.order_by()))),
            ("--done", mapping.done_sql(table, alias, "false")),
            // The payload comes last, because its type is the result.
            ("--payload", Some(format!("select coalesce(({}), null) {rows}", mapping.payload))),
        ];
        let tx = database::session::begin(client).await?;
        tx.batch_execute(&format!("{}set local row_security = on; set local role {owner}", set_local_sql()))
            .await?;
        let mut payload_type = Type::UNKNOWN;
        for (flag, sql) in statements {
            let Some(sql) = sql else { continue };
            let statement = tx.prepare(&sql).await.map_err(|error| match error.as_db_error() {
                Some(cause) => Error::Unsuitable(format!("{flag}: {}", cause.message())),
                None => error.into(),
            })?;
            payload_type = statement.columns().first().map_or(Type::UNKNOWN, |column| column.type_().clone());
        }
        tx.rollback().await?;

        if payload_type == Type::OID {
            return Err(Error::Unsuitable(sends_object_id(&mapping.payload)));
        }
        Ok(payload_type)
    }

    fn function(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Returns the statements that install the outbox, and create or replace the bridge's functions.
    fn define_sql(&self, mapping: &Mapping, payload: Payload, purpose: Purpose) -> String {
        let Self { table, alias, schema, name, .. } = self;
        let function = self.function();
        let definition = Definition::new(schema, table, alias, mapping, payload);
        let functions = functions(&definition, schema, name, purpose);
        let create: String = functions.iter().map(|one| one.create_sql(&function)).collect();
        let signatures: Vec<_> =
            functions.iter().map(|one| format!("('{name}{}', '{}')", one.suffix, one.parameters())).collect();
        let describe = format!(
            include_str!("../../sql/bridge/describe.sql"),
            table_literal = quoted(table),
            schema_literal = quoted(schema),
            name = name,
            expressions_literal = quoted(&mapping.expressions()),
        );
        let grant = format!(
            include_str!("../../sql/bridge/grant.sql"),
            table_literal = quoted(table),
            schema_literal = quoted(schema),
            name = name,
            signatures = signatures.join(", "),
        );
        format!("{}{create}do {};\ndo {};\n", self.prepare_outbox, quoted(&describe), quoted(&grant))
    }

    /// Returns the statements that enable binary payloads if the outbox is still unused. With `are_needed`, the
    /// statements then raise an error if binary payloads are still disabled.
    fn binary_payloads_sql(&self, are_needed: bool) -> String {
        let check = format!(
            "begin if {are_needed} and not {}.outbox_binary_enabled() then
                 raise exception '--payload is not jsonb, so it needs binary payloads'
                     using hint = 'Upgrade every publisher of this outbox, then run `brewctl outbox enable-binary`.';
             end if; end",
            self.schema
        );
        let enable = format!(include_str!("../../sql/bridge/enable_binary.sql"), schema = self.schema);
        format!("{enable}do {};\n", quoted(&check))
    }

    /// Adds a step to the bridge's first installation. The step pauses the outbox if `slot`, the replication slot of a
    /// Debezium connector, exists.
    pub fn pause_if_slot_exists(&mut self, slot: &str) {
        self.prepare_outbox += &format!(
            include_str!("../../sql/bridge/pause.sql"),
            schema = self.schema,
            slot_literal = quoted(slot),
            table_literal = quoted(&self.table),
        );
    }

    /// Adds a step to the installation, which stores `layouts` before any row is copied.
    pub fn inherit(&mut self, layouts: &Inherited) {
        self.prepare_outbox += &layouts.bind_sql(&self.schema);
    }

    fn activate_sql(&self, mapping: &Mapping) -> String {
        let body = format!(
            include_str!("../../sql/bridge/activate.sql"),
            table = self.table,
            table_literal = quoted(&self.table),
            function = self.function(),
            function_literal = quoted(&self.function()),
            copy = self.copy_expression(mapping, i64::MAX),
            condition = CONDITION,
            is_current = trigger_is_current_sql(),
        );
        format!("{SHORT_TIMEOUTS}do {};\n", quoted(&body))
    }

    fn copy_sql(&self, mapping: &Mapping, rows: i64) -> String {
        format!("select {};\n", self.copy_expression(mapping, rows))
    }

    /// Returns an SQL expression that copies up to `rows` pending rows, and counts them. By default it copies nothing
    /// while the trigger is enabled, because the trigger may have appended some of the pending rows. An appended row
    /// stays pending if `done` failed, or if `done` was added to the mapping later.
    fn copy_expression(&self, mapping: &Mapping, rows: i64) -> String {
        let copy = format!("{}_copy({rows}::bigint)", self.function());
        let table = quoted(&self.table);
        match (&mapping.done, self.copies_all) {
            (None, _) => "0".to_owned(),
            (Some(_), true) => copy,
            (Some(_), false) => format!(
                "case when (select bool_and(tgenabled in ('O', 'A')) from pg_trigger
                             where (tgname = 'brew_bridge' or tgfoid = {}::regproc) and tgname <> 'brew_bridge_replica'
                               and tgrelid in (select {table}::regclass
                                               union select relid from pg_partition_tree({table})))
                      then 0 else {copy} end",
                quoted(&self.function())
            ),
        }
    }
}

/// Returns the statements that drop the bridge of `table`. The table itself may have been dropped already.
pub async fn removal_sql(client: &Client, table: &str) -> Result<String, Error> {
    let found = find_table(client, table).await?;
    let name = found.as_ref().map_or(Ok(table), |row| row.try_get("name"))?;
    let all = status::list(client).await?;
    let mut statements = String::new();
    for found in all.iter().filter(|found| found.table() == name) {
        // Version 1.1.0 could give two tables the same functions.
        let is_shared = all.iter().any(|other| other.name == found.name && other.table() != name);
        statements += &match is_shared {
            true => format!(
                "drop trigger brew_bridge on {name}; drop trigger if exists brew_bridge_replica on {name};"
            ),
            false => {
                let functions = script::SUFFIXES.map(|suffix| format!("{}{suffix}", found.function()));
                format!("drop function if exists {} cascade;", functions.join(", "))
            }
        };
    }
    if statements.is_empty() {
        return Err(Error::Unsuitable(format!(
            "--table {table}: `brewctl outbox status` lists no such bridge"
        )));
    }
    Ok(format!("{SHORT_TIMEOUTS}{statements}"))
}

/// Drops the bridge of `table`. Its events stay in the outbox.
///
/// # Errors
/// Returns an error if there is no such bridge, or if a statement fails. Also returns an error if the attempts to lock
/// the source table still fail after five minutes.
pub async fn remove(client: &Client, table: &str) -> Result<(), Error> {
    let sql =
        transaction_sql() + "set local client_min_messages = warning;" + &removal_sql(client, table).await?;
    Ok(retry_on_locks(client, || client.batch_execute(&sql)).await?)
}

/// Returns the row of `find_table.sql` for `name`, or the reason why `name` does not identify one table.
async fn find_table(client: &Client, name: &str) -> Result<Result<Row, String>, Error> {
    let mut rows =
        client.query_typed(include_str!("../../sql/bridge/find_table.sql"), &[(&name, Type::TEXT)]).await?;
    let is_exact = |row: &Row| row.try_get("is_exact").unwrap_or(false);
    if rows.iter().any(is_exact) {
        rows.retain(is_exact);
    }
    if rows.len() > 1 {
        let names = rows.iter().map(|row| row.try_get("name")).collect::<Result<Vec<&str>, _>>()?;
        return Ok(Err(format!("name one of {}", names.join(", "))));
    }
    Ok(rows.pop().ok_or_else(|| "the database has no such table, apart from Brew's own".to_owned()))
}

impl Sample {
    fn from_row(row: &Row) -> Result<Self, tokio_postgres::Error> {
        let value: Option<&[u8]> = row.try_get("brew_record_value")?;
        Ok(Self {
            topic: row.try_get("brew_record_topic")?,
            key: row.try_get("brew_record_key")?,
            value: value.map(|bytes| String::from_utf8_lossy(bytes).into_owned()),
            headers: crate::claim::parse_headers(row.try_get("brew_record_headers")?),
        })
    }
}
