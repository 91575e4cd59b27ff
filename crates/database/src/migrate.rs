//! Applies plain SQL migrations in order, each one once.

use std::{collections::HashSet, time::Duration};

use postgres_protocol::escape::escape_identifier;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, QueryFilter, Statement,
};
use sea_orm_migration::{
    MigrationName, MigrationTrait, SchemaManager, async_trait, migrator::MigratorTraitSelf, seaql_migrations,
};
use secrecy::ExposeSecret;
use tokio::time::Instant;

use crate::{
    ConnectionString, Error, Failure, Options, failure,
    holders::{BUSY_TABLES, Holder, LOCK_HOLDERS, await_next_attempt},
    pool::open,
    schema::{SCHEMA_STATE, WantedSchema},
    session,
};

/// A schema change and the SQL that reverts it.
#[derive(Debug, Clone)]
pub struct Migration {
    /// The name, which must be unique in the database and must not change after release.
    pub name: &'static str,
    /// The SQL statements that apply the change.
    pub up: String,
    /// SQL that undoes `up`.
    pub down: String,
}

impl Migration {
    /// Creates a migration from the contents of two SQL files.
    #[must_use]
    pub fn new(name: &'static str, up: &str, down: &str) -> Self {
        Self { name, up: up.to_owned(), down: down.to_owned() }
    }
}

/// Builds the migration `PREFIX_NAME` from the calling crate's `migrations/NAME.up.sql` and `NAME.down.sql`.
#[macro_export]
macro_rules! migration {
    ($prefix:literal, $name:literal) => {
        $crate::Migration::new(
            concat!($prefix, "_", $name),
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/", $name, ".up.sql")),
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/", $name, ".down.sql")),
        )
    };
}

/// Every process that migrates this database takes this lock. The second statement refreshes the session's catalog
/// cache, in which the previous holder's tables could still be missing.
const LOCK: &str = "select pg_advisory_xact_lock(4711001); select from pg_catalog.pg_class limit 0";

/// The wait between two checks of the schema. [`MAX_WAIT`] limits the total time.
const RETRY_WAIT: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_secs(300);

/// Applies the missing `migrations` in one transaction. Concurrent calls run one after the other.
///
/// A database that a later version of Brew has migrated is left unchanged. If a deployment is rolled back, the earlier
/// version therefore runs on the later schema.
///
/// If another transaction holds a table lock that a migration needs, this function retries for up to 5 minutes. Each
/// attempt waits only 2 seconds for the lock, because writes to that table queue behind the waiting migration. The next
/// attempt follows once the transactions that use the outbox or the inbox have ended.
pub async fn migrate(db: &DatabaseConnection, migrations: Vec<Migration>) -> Result<(), Error> {
    migrate_with_retries(db, migrations, None).await
}

async fn migrate_with_retries(
    db: &DatabaseConnection,
    migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), Error> {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        match migrate_once(db, migrations.clone(), grants).await {
            Err(error) if failure(&error) == Failure::Conflict && Instant::now() < deadline => {
                await_next_attempt(|| lock_holders(db), deadline).await?;
            }
            result => return Ok(result?),
        }
    }
}

async fn lock_holders(db: &DatabaseConnection) -> Result<Vec<Holder>, DbErr> {
    let query = Statement::from_sql_and_values(DbBackend::Postgres, LOCK_HOLDERS, [BUSY_TABLES.into()]);
    let holder = |row: &sea_orm::QueryResult| {
        Ok(Holder {
            virtualtransaction: row.try_get("", "virtualtransaction")?,
            description: row.try_get("", "description")?,
        })
    };
    db.query_all_raw(query).await?.iter().map(holder).collect()
}

async fn migrate_once(
    db: &DatabaseConnection,
    mut migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), DbErr> {
    let tx = session::begin_on_pool(db).await?;
    tx.execute_unprepared(LOCK).await?;
    let missing = missing_migrations(&tx, &migrations).await?;
    migrations.retain(|migration| missing.contains(&migration.name));
    if !migrations.is_empty() {
        tx.execute_unprepared("set local lock_timeout = '2s'").await?;
        Migrator(migrations).up(&tx, None).await?;
    }
    if let Some(sql) = grants {
        tx.execute_unprepared(sql).await?;
    }
    tx.commit().await
}

/// Opens a connection, applies the missing `migrations` and runs the SQL script `grants`. The script runs in the same
/// transaction as the migrations, so no service sees a new table before it has the privileges to use it.
pub async fn migrate_at(
    options: &Options,
    migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), Error> {
    let db = open(options, session::SETTINGS.into()).await?;
    let url: ConnectionString = options.url.expose_secret().parse().map_err(|_| Error::Url)?;
    let state = db.query_one_raw(Statement::from_string(DbBackend::Postgres, SCHEMA_STATE)).await?;
    let current: Option<String> = state.map(|row| row.try_get_by_index(0)).transpose()?.flatten();
    if let Some(schema) = WantedSchema::resolve(&url, current.as_deref()) {
        let tx = session::begin_on_pool(&db).await?;
        tx.execute_unprepared(LOCK).await?;
        create_schema(&tx, schema, &migrations).await?;
        tx.commit().await?;
    }
    migrate_with_retries(&db, migrations, grants).await?;
    Ok(db.close().await?)
}

/// Creates the schema given in the URL's `schema` parameter. Fails if Brew's tables already exist in another schema.
/// That can happen after an upgrade, because Brew's first release ignored the parameter. Without this check, Brew would
/// use a second, empty set of tables instead of the existing data.
async fn create_schema(
    db: &impl ConnectionTrait,
    schema: &str,
    migrations: &[Migration],
) -> Result<(), DbErr> {
    let name = escape_identifier(schema);
    let exists = async |sql| {
        let query = Statement::from_sql_and_values(DbBackend::Postgres, sql, [name.as_str().into()]);
        db.query_one_raw(query).await.map(|row| row.is_some())
    };
    let has_history = "
        select 1 from pg_class
         where relnamespace = to_regnamespace($1) and relname in ('seaql_migrations', 'outbox_migrations')";
    if !exists(has_history).await? && missing_migrations(db, migrations).await?.len() < migrations.len() {
        return Err(DbErr::Migration(format!(
            "the tables exist outside the schema {name}; remove `schema` from `database.url`"
        )));
    }
    if !exists("select 1 where to_regnamespace($1) is not null").await? {
        db.execute_unprepared(&format!("create schema if not exists {name}")).await?;
    }
    Ok(())
}

/// Waits up to 5 minutes for another process to apply all `migrations`. Keeps waiting if the database is unreachable.
///
/// Use this in a service that starts at the same time as the migration job. It is cancellation safe.
pub async fn await_schema(options: &Options, migrations: &[Migration]) -> Result<(), Error> {
    let db = open(&Options { max_connections: 1, ..options.clone() }, session::SETTINGS.into()).await?;
    let deadline = Instant::now() + MAX_WAIT;
    let mut last_logged = String::new();
    loop {
        let why = match crate::with_timeout(missing_migrations(&db, migrations)).await {
            Ok(missing) if missing.is_empty() => return Ok(db.close().await?),
            Ok(missing) => format!("missing migrations: {}", missing.join(", ")),
            Err(error) => error.to_string(),
        };
        if Instant::now() + RETRY_WAIT > deadline {
            return Err(Error::NoSchema { why, waited_s: MAX_WAIT.as_secs() });
        }
        if why != last_logged {
            tracing::info!(why, "waiting for the database's schema");
            last_logged = why;
        }
        tokio::time::sleep(RETRY_WAIT).await;
    }
}

/// Returns the names of the `migrations` that have not been applied.
pub async fn missing_migrations(
    db: &impl ConnectionTrait,
    migrations: &[Migration],
) -> Result<Vec<&'static str>, DbErr> {
    let rows = |sql: String| db.query_all_raw(Statement::from_string(DbBackend::Postgres, sql));
    let mut applied = HashSet::new();
    // Read both history tables, because `outbox-publisher migrate` records its migrations in `outbox_migrations`.
    for table in ["seaql_migrations", "outbox_migrations"] {
        if !rows(format!("select 1 where to_regclass('{table}') is not null")).await?.is_empty() {
            for row in rows(format!("select version from {table}")).await? {
                applied.insert(row.try_get_by_index::<String>(0)?);
            }
        }
    }
    Ok(migrations.iter().map(|one| one.name).filter(|name| !applied.contains(*name)).collect())
}

/// Reverts all `migrations` in reverse order, in one transaction.
pub async fn revert(db: &DatabaseConnection, migrations: Vec<Migration>) -> Result<(), Error> {
    let tx = session::begin_on_pool(db).await?;
    tx.execute_unprepared(LOCK).await?;
    Migrator(migrations).down(&tx, None).await?;
    Ok(tx.commit().await?)
}

struct Migrator(Vec<Migration>);

#[async_trait::async_trait]
impl MigratorTraitSelf for Migrator {
    fn migrations(&self) -> Vec<Box<dyn MigrationTrait>> {
        self.0.iter().map(|one| Box::new(one.clone()) as Box<dyn MigrationTrait>).collect()
    }

    /// Returns the rows of the migration history table that belong to this migrator. The table's other rows are left
    /// out, because they come from a later version of Brew, or from the application that owns the database.
    async fn get_migration_models<C: ConnectionTrait>(
        &self,
        db: &C,
    ) -> Result<Vec<seaql_migrations::Model>, DbErr> {
        self.install(db).await?;
        let ours = seaql_migrations::Column::Version.is_in(self.0.iter().map(|one| one.name));
        seaql_migrations::Entity::find().filter(ours).all(db).await
    }
}

impl MigrationName for Migration {
    fn name(&self) -> &str {
        self.name
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Migration {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.get_connection().execute_unprepared(&self.up).await.map(drop)
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.get_connection().execute_unprepared(&self.down).await.map(drop)
    }
}
