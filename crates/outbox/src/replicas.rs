//! Tracks which publisher replicas are alive, in the table `outbox_replicas`.

use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use crate::{Error, Session};

const ANNOUNCE: &str = include_str!("../sql/announce_replica.sql");
/// A replica counts as alive for this long after it has updated its row.
const ALIVE_SECONDS: f64 = 10.0;
/// A replica with hundreds of outboxes updates its row in an idle outbox only once a minute.
const IDLE_ALIVE_SECONDS: f64 = 75.0;

/// A publisher replica that has recently updated its row in `outbox_replicas`.
#[derive(Debug, Clone)]
pub struct Replica {
    /// A random id that the replica generates at each start.
    pub id: Uuid,
    /// The replica's host name and process id.
    pub name: String,
    /// This replica's share of the rows that all live replicas have published recently, from 0 to 1.
    pub share: f64,
    recent_rows: f64,
    seen_at_s: f64,
}

impl Replica {
    /// This replica's publishing rate since `earlier`, in rows per second. `earlier` is an older snapshot of the same
    /// replica. `None` if the replica has not updated its row in `outbox_replicas` since that snapshot.
    #[must_use]
    pub fn rate_since(&self, earlier: &Self) -> Option<f64> {
        // `recent_rows` halves every 30 seconds (see announce_replica.sql), so decay the earlier count before
        // subtracting it.
        let seconds = self.seen_at_s - earlier.seen_at_s;
        let rows = self.recent_rows - earlier.recent_rows * 0.5_f64.powf(seconds / 30.0);
        (self.id == earlier.id && seconds > 0.0).then(|| rows.max(0.0) / seconds)
    }
}

/// The live replicas, ordered by id. Empty if the table is missing or this role may not read it.
pub async fn replicas(client: &Client) -> Result<Vec<Replica>, Error> {
    if !is_available(client).await? {
        return Ok(Vec::new());
    }
    seen_within(client, ALIVE_SECONDS).await
}

/// Lists the live replicas for a monitor. Unlike [`replicas`], it needs only the `SELECT` privilege. Returns `None` if
/// this role cannot read the table.
///
/// A publisher with many outboxes seldom updates its row in an idle one. Older rows therefore count too, as long as
/// some publisher is connected to the database.
pub async fn observe_replicas(client: &Client) -> Result<Option<Vec<Replica>>, Error> {
    let sql = "
        select has_table_privilege(to_regclass('outbox_replicas'), 'select') is true as is_readable,
               exists (select from pg_stat_activity
                        where datname = current_database() and application_name = 'brew-relay') as is_connected";
    let row = client.query_typed_one(sql, &[]).await?;
    if !row.try_get::<_, bool>("is_readable")? {
        return Ok(None);
    }
    let live = seen_within(client, ALIVE_SECONDS).await?;
    let may_be_idle = live.is_empty() && row.try_get("is_connected")?;
    Ok(Some(if may_be_idle { seen_within(client, IDLE_ALIVE_SECONDS).await? } else { live }))
}

/// Returns the names of the replicas that ignore the stored layouts, as version 1.6.0 does.
///
/// A replica stops updating its row while it is frozen or cannot publish, but deletes the row only when it stops. Every
/// row therefore counts until it expires, which takes ten minutes for a replica that was killed.
pub async fn outdated_replicas(client: &Client) -> Result<Vec<String>, Error> {
    let sql = "select distinct name from outbox_replicas
                where not knows_layouts and seen_at > clock_timestamp() - interval '10 minutes' order by name";
    client.query_typed(sql, &[]).await?.iter().map(|row| Ok(row.try_get("name")?)).collect()
}

async fn seen_within(client: &Client, seconds: f64) -> Result<Vec<Replica>, Error> {
    let rows = client.query_typed(include_str!("../sql/replicas.sql"), &[(&seconds, Type::FLOAT8)]).await?;
    rows.iter()
        .map(|row| {
            Ok(Replica {
                id: row.try_get("id")?,
                name: row.try_get("name")?,
                share: row.try_get("share")?,
                recent_rows: row.try_get("recent_rows")?,
                seen_at_s: row.try_get("seen_at_s")?,
            })
        })
        .collect()
}

impl Session {
    /// Records that the replica `id` is alive, and has published `rows` rows since its previous call of this method.
    /// Returns the live [`replicas`].
    pub async fn announce(&mut self, id: Uuid, name: &str, rows: i64) -> Result<Vec<Replica>, Error> {
        self.roll_back_claim().await?;
        if is_available(&self.client).await? {
            self.in_transaction(
                self.client
                    .execute_typed(ANNOUNCE, &[(&id, Type::UUID), (&name, Type::TEXT), (&rows, Type::INT8)]),
            )
            .await?;
        }
        replicas(&self.client).await
    }

    /// Removes the replica `id` from `outbox_replicas`, so that the other replicas take over its shards at once.
    pub async fn withdraw(&mut self, id: Uuid) -> Result<(), Error> {
        self.roll_back_claim().await?;
        withdraw_replica(&self.client, id).await
    }
}

/// Does the same as [`Session::announce`], on a plain connection.
pub async fn announce_replica(client: &mut Client, id: Uuid, name: &str, rows: i64) -> Result<(), Error> {
    if is_available(client).await? {
        let tx = database::session::begin(client).await?;
        tx.execute_typed(ANNOUNCE, &[(&id, Type::UUID), (&name, Type::TEXT), (&rows, Type::INT8)]).await?;
        tx.commit().await?;
    }
    Ok(())
}

/// Removes the replica `id` from `outbox_replicas`.
pub async fn withdraw_replica(client: &Client, id: Uuid) -> Result<(), Error> {
    if is_available(client).await? {
        client.execute_typed("delete from outbox_replicas where id = $1", &[(&id, Type::UUID)]).await?;
    }
    Ok(())
}

/// Whether `outbox_replicas` exists and this role may use it. The table is optional, because publishing works
/// without it.
async fn is_available(client: &Client) -> Result<bool, Error> {
    let sql =
        "select bool_and(has_table_privilege(to_regclass('outbox_replicas'), privilege)) is true as available
                 from unnest(array['select', 'insert', 'update', 'delete']) as privilege";
    Ok(client.query_typed_one(sql, &[]).await?.try_get("available")?)
}
