//! Migrations as plain SQL files, applied in order and once.

use std::{collections::HashSet, time::Duration};

use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, QueryFilter, Statement,
};
use sea_orm_migration::{
    MigrationName, MigrationTrait, SchemaManager, async_trait, migrator::MigratorTraitSelf, seaql_migrations,
};

use secrecy::ExposeSecret;
use tokio::time::Instant;

use crate::{ConnectionString, Error, Failure, Options, failure, open, session};

/// One change of the schema, with its way back.
#[derive(Debug, Clone)]
pub struct Migration {
    /// Unique in the database; never changed once released.
    pub name: &'static str,
    /// SQL, any number of statements.
    pub up: String,
    /// SQL that undoes `up`.
    pub down: String,
}

impl Migration {
    /// A migration from two SQL files.
    #[must_use]
    pub fn new(name: &'static str, up: &str, down: &str) -> Self {
        Self { name, up: up.to_owned(), down: down.to_owned() }
    }
}

/// How often [`await_schema`] looks, and for how long.
const LOOK: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(300);

/// Applies those of `migrations` that are not applied yet: all or none. Two at once wait for each other. A database
/// that a later version has migrated stays as it is: after a rollback, the earlier version runs on the later schema.
///
/// A table that somebody reads for long is waited for, for 5 minutes, but for two seconds at a time: whoever writes to
/// it waits behind the migration.
///
/// # Errors
/// The database's, after which nothing has changed.
pub async fn migrate(db: &DatabaseConnection, migrations: Vec<Migration>) -> Result<(), Error> {
    migrate_with_retries(db, migrations, None).await
}

async fn migrate_with_retries(
    db: &DatabaseConnection,
    migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), Error> {
    let deadline = Instant::now() + LIMIT;
    loop {
        match migrate_once(db, migrations.clone(), grants).await {
            Err(error) if failure(&error) == Failure::Conflict && Instant::now() + LOOK < deadline => {
                tracing::info!(%error, "the migration could not lock a table that is in use; retrying");
                tokio::time::sleep(LOOK).await;
            }
            ended => return Ok(ended?),
        }
    }
}

async fn migrate_once(
    db: &DatabaseConnection,
    mut migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), DbErr> {
    let tx = session::begin_on_pool(db).await?;
    // Any number will do, as long as every migrator of this database takes the same.
    tx.execute_unprepared("select pg_advisory_xact_lock(4711001)").await?;
    let missing = missing(&tx, &migrations).await?;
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

/// As [`migrate`], on a database that is only connected to for this.
///
/// # Errors
/// As [`migrate`].
pub async fn migrate_at(options: &Options, migrations: Vec<Migration>) -> Result<(), Error> {
    migrate_and_grant(options, migrations, None).await
}

/// Like [`migrate_at`]. The script `grants` runs in the same transaction, so no service sees a table it cannot use.
///
/// # Errors
/// As [`migrate`].
pub async fn migrate_and_grant(
    options: &Options,
    migrations: Vec<Migration>,
    grants: Option<&str>,
) -> Result<(), Error> {
    let db = open(options, session::SETTINGS.into()).await?;
    let url: ConnectionString = options.url.expose_secret().parse().map_err(|_| Error::Url)?;
    if let Some(schema) = url.get("schema") {
        create_schema(&db, schema, &migrations).await?;
    }
    migrate_with_retries(&db, migrations, grants).await?;
    Ok(db.close().await?)
}

/// Creates the schema that the URL names, unless the tables already exist elsewhere. The first release ignored that
/// parameter, and a second set of tables would hide the data in the first.
async fn create_schema(db: &DatabaseConnection, schema: &str, migrations: &[Migration]) -> Result<(), DbErr> {
    let name = format!("\"{}\"", schema.replace('"', "\"\""));
    let exists = async |sql| {
        Ok::<_, DbErr>(
            db.query_one_raw(Statement::from_sql_and_values(
                DbBackend::Postgres,
                sql,
                [name.as_str().into()],
            ))
            .await?
            .is_some(),
        )
    };
    let has_history = "
        select 1 from pg_class
         where relnamespace = to_regnamespace($1) and relname in ('seaql_migrations', 'outbox_migrations')";
    if !exists(has_history).await? && missing(db, migrations).await?.len() < migrations.len() {
        return Err(DbErr::Migration(format!(
            "the tables exist outside the schema {name}; remove `schema` from `database.url`"
        )));
    }
    if !exists("select 1 where to_regnamespace($1) is not null").await? {
        db.execute_unprepared(&format!("create schema if not exists {name}")).await?;
    }
    Ok(())
}

/// Waits until all of `migrations` are applied, by whomever, for 5 minutes; a database that is away is waited for, too.
/// For what starts beside the job that migrates. Cancel safe.
///
/// # Errors
/// A URL that makes no sense; the time is over.
pub async fn await_schema(options: &Options, migrations: &[Migration]) -> Result<(), Error> {
    let db = open(&Options { max_connections: 1, ..options.clone() }, session::SETTINGS.into()).await?;
    let deadline = Instant::now() + LIMIT;
    let mut told = String::new();
    loop {
        let why = match missing(&db, migrations).await {
            Ok(missing) if missing.is_empty() => return Ok(db.close().await?),
            Ok(missing) => format!("missing migrations: {}", missing.join(", ")),
            Err(error) => error.to_string(),
        };
        if Instant::now() + LOOK > deadline {
            return Err(Error::NoSchema { why, waited_s: LIMIT.as_secs() });
        }
        if why != told {
            tracing::info!(why, "waiting for the database's schema");
            told = why;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Those of `migrations` that are not applied.
async fn missing(db: &impl ConnectionTrait, migrations: &[Migration]) -> Result<Vec<&'static str>, DbErr> {
    let rows = |sql: String| db.query_all_raw(Statement::from_string(DbBackend::Postgres, sql));
    let mut applied = HashSet::new();
    // `outbox-publisher migrate` keeps its history in the second table.
    for table in ["seaql_migrations", "outbox_migrations"] {
        if !rows(format!("select 1 where to_regclass('{table}') is not null")).await?.is_empty() {
            for row in rows(format!("select version from {table}")).await? {
                applied.insert(row.try_get_by_index::<String>(0)?);
            }
        }
    }
    Ok(migrations.iter().map(|one| one.name).filter(|name| !applied.contains(*name)).collect())
}

/// Takes back all of `migrations`, last first.
///
/// # Errors
/// The database's, after which nothing has changed.
pub async fn revert(db: &DatabaseConnection, migrations: Vec<Migration>) -> Result<(), Error> {
    let tx = session::begin_on_pool(db).await?;
    tx.execute_unprepared("select pg_advisory_xact_lock(4711001)").await?;
    Migrator(migrations).down(&tx, None).await?;
    Ok(tx.commit().await?)
}

struct Migrator(Vec<Migration>);

#[async_trait::async_trait]
impl MigratorTraitSelf for Migrator {
    fn migrations(&self) -> Vec<Box<dyn MigrationTrait>> {
        self.0.iter().map(|one| Box::new(one.clone()) as Box<dyn MigrationTrait>).collect()
    }

    /// What others have applied is none of our business: a later version, or the owner of a database in which only an
    /// outbox is ours.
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
