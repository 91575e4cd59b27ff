//! Why a row is where it is, and what to do about it.

use tokio_postgres::Client;

use crate::Error;

/// What there is to say about a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The row.
    pub outbox_id: i64,
    /// Whose event.
    pub aggregate_id: String,
    /// Where it goes.
    pub topic: String,
    /// Its shard; a publisher locks shards, never rows.
    pub shard: i16,
    /// `pending`, `retrying`, `published`, `parked` or `discarded`.
    pub state: &'static str,
    /// For how long it has been there.
    pub age_ms: i64,
    /// Who holds its shard right now: the server's processes that have claimed any, and from where they are asked, as
    /// far as this role may see.
    pub held_by: Option<String>,
    /// The outbox is paused: by whom, and why.
    pub paused: Option<String>,
    /// The earlier row that it waits for, if there is one.
    pub waits_for: Option<i64>,
    /// Rows of its shard that go first.
    pub before: i64,
    /// Why it could not be sent.
    pub last_error: Option<String>,
    /// When it, or the row it waits for, is tried again.
    pub next_try_in_ms: Option<i64>,
}

const READ: &str = "
select o.aggregate_id, o.topic, o.shard, o.published_at is not null, o.parked_at is not null,
       o.discarded_at is not null, o.attempts > 0 or o.held,
       (extract(epoch from clock_timestamp() - coalesce(o.published_at, o.discarded_at, o.parked_at, o.created_at))
           * 1000)::bigint,
       o.last_error, c.paused_by || ': ' || coalesce(c.paused_why, ''), b.outbox_id, b.reason,
       (extract(epoch from b.retry_at - clock_timestamp()) * 1000)::bigint,
       (select count(*) from (
               select from outbox w
                where o.published_at is null
                  and w.shard = o.shard and w.id < o.id and w.id > (select low from outbox_bound)
                  and w.published_at is null and w.parked_at is null and w.discarded_at is null and not w.held
                limit 100000) first)
  from outbox o
 cross join outbox_control c
  left join outbox_blocked b on b.aggregate_id = o.aggregate_id
 where o.id = $1
 -- Rows can share an id after the sequence was set back. The one that needs attention comes first.
 order by o.parked_at is null, o.published_at is not null
 limit 1";

const HOLDERS: &str = "
    select coalesce(string_agg(distinct format('process %s, from %s', l.pid, coalesce(
                                   host(a.client_addr),
                                   case a.client_port when -1 then 'a Unix socket' else 'an unknown host' end)), '; '),
                    'a process that has just ended')
      from pg_locks l
      left join pg_stat_activity a on a.pid = l.pid
     where l.relation = 'outbox_shard'::regclass and l.mode = 'RowShareLock' and l.pid <> pg_backend_pid()
       and l.database = (select oid from pg_database where datname = current_database())";

/// Explains row `outbox_id`; none if there is no such row (any more).
///
/// # Errors
/// The database's.
pub async fn explain(client: &mut Client, outbox_id: i64) -> Result<Option<Explanation>, Error> {
    let Some(row) = client.query_opt(READ, &[&outbox_id]).await? else { return Ok(None) };
    let shard: i16 = row.try_get(2)?;
    let [published, parked, discarded, tried] = [3, 4, 5, 6].map(|column| row.try_get::<_, bool>(column));
    let state = match (published?, parked?, discarded?, tried?) {
        (true, _, _, _) => "published",
        (_, true, _, _) => "parked",
        (_, _, true, _) => "discarded",
        (false, false, false, true) => "retrying",
        (false, false, false, false) => "pending",
    };
    let open = matches!(state, "pending" | "retrying");
    let head: Option<i64> = row.try_get(10)?;
    let (own_error, block_error): (Option<String>, Option<String>) = (row.try_get(8)?, row.try_get(11)?);
    // Skipping what is locked, and letting go at once: nobody waits for this look.
    let tx = database::session::begin(client).await?;
    let free = "select from outbox_shard where shard = $1 for update skip locked";
    let held_by = match tx.query_opt(free, &[&shard]).await? {
        Some(_) => None,
        None => tx.query_one(HOLDERS, &[]).await?.try_get(0)?,
    };
    tx.rollback().await?;
    Ok(Some(Explanation {
        outbox_id,
        aggregate_id: row.try_get(0)?,
        topic: row.try_get(1)?,
        shard,
        state,
        age_ms: row.try_get(7)?,
        held_by,
        paused: row.try_get(9)?,
        waits_for: head.filter(|head| open && *head != outbox_id),
        before: if open { row.try_get(13)? } else { 0 },
        last_error: own_error.or(block_error.filter(|_| open)),
        next_try_in_ms: if open { row.try_get(12)? } else { None },
    }))
}

impl Explanation {
    /// One thing to do, in words for `brewctl outbox`; `which`: the option that names this outbox there, or nothing.
    #[must_use]
    pub fn advice(&self, which: &str) -> String {
        let id = self.outbox_id;
        let which = if which.is_empty() { String::new() } else { format!(" {which}") };
        match (self.state, self.waits_for, &self.paused) {
            ("published", _, _) => "nothing: the row is published".to_owned(),
            ("discarded", _, _) => {
                "nothing: the row was discarded; the outbox_decisions table shows by whom and why".to_owned()
            }
            ("parked", _, _) => {
                format!(
                    "fix the cause, then run `brewctl outbox redrive{which} {id}`; or discard the row with \
                     `brewctl outbox discard{which} {id} --why ...`"
                )
            }
            (_, _, Some(_)) => format!("`brewctl outbox resume{which}`"),
            (_, Some(head), _) => {
                format!("an earlier row blocks this one; run `brewctl outbox explain{which} {head}`")
            }
            ("retrying", _, _) if self.next_try_in_ms.is_some() => {
                let why = self.last_error.as_deref().unwrap_or("no error was recorded");
                format!("wait for the next retry, or fix the cause: {why}")
            }
            _ if self.held_by.is_some() => "wait: a publisher has locked the row's shard".to_owned(),
            _ => "check that a publisher is running and ready (/readyz)".to_owned(),
        }
    }
}
