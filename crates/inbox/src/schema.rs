//! The check of the inbox's schema, which every program runs before its first query.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use tokio_postgres::Client;

const QUERY: &str = include_str!("../sql/schema.sql");

/// The state of the inbox's schema. Reading it needs no grant on a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// The inbox has all of [`migrations`](crate::migrations), and perhaps later ones.
    Current,
    /// The inbox lacks a migration.
    Outdated,
    /// The search path has no inbox that this role can reach.
    Missing,
}

impl Schema {
    /// Uses no named statement, so that it works behind any pooler.
    pub async fn read(client: &Client) -> Result<Self, tokio_postgres::Error> {
        let row = client.query_typed_one(QUERY, &[]).await?;
        Ok(Self::new(row.try_get("is_installed")?, row.try_get("is_current")?))
    }

    /// Like [`Self::read`], for a SeaORM connection.
    pub async fn read_on_pool(db: &impl ConnectionTrait) -> Result<Self, DbErr> {
        let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, QUERY)).await?;
        let Some(row) = row else { return Ok(Self::Missing) };
        Ok(Self::new(row.try_get("", "is_installed")?, row.try_get("", "is_current")?))
    }

    /// Why a program cannot use this inbox, and the command that fixes it.
    #[must_use]
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::Outdated => Some("the inbox lacks a migration; run `brewctl migrate --inbox --no-outbox`"),
            Self::Missing => Some("the database has no inbox; run `brewctl migrate --inbox --no-outbox`"),
        }
    }

    fn new(is_installed: bool, is_current: bool) -> Self {
        match (is_installed, is_current) {
            (true, true) => Self::Current,
            (true, false) => Self::Outdated,
            (false, _) => Self::Missing,
        }
    }
}
