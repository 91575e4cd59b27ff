//! Checks a writer by running it. A writer is a program, in any language, that appends events to the outbox.
//!
//! The stored rows do not show whether an aggregate's events were committed in id order. The check therefore runs the
//! program twice, concurrently, for one aggregate. A deferred trigger, called the **gate**, pauses the first writer
//! during its commit, after its row has received an id. If the program is correct, the second writer waits for a lock
//! that the first writer holds, and so does not reach the gate.

use std::{process::Output, time::Duration};

use anyhow::Context;
use events::header;
use tokio::{process::Command, task::JoinHandle, time::Instant};
use tokio_postgres::Client;
use uuid::Uuid;

use super::{check::Check, database::open};

/// How long the check waits for the writer program to exit, or to become blocked on a lock.
const WRITER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The key of the advisory lock that pauses a writer during its commit. The check holds the lock, and the trigger in
/// `CREATE_GATE` waits for it. The number is arbitrary, and is repeated in that trigger.
const GATE: i64 = 4_711_002;

const CREATE_GATE: &str = "
    create or replace function outbox_selftest_gate() returns trigger language plpgsql as
        $$ begin
            if new.aggregate_id like 'selftest-%' then perform pg_advisory_xact_lock_shared(4711002); end if;
            return null;
        end $$;
    drop trigger if exists outbox_selftest_gate on outbox;
    create constraint trigger outbox_selftest_gate after insert on outbox
        deferrable initially deferred for each row execute function outbox_selftest_gate()";
const DROP_GATE: &str = "
    drop trigger if exists outbox_selftest_gate on outbox;
    drop function if exists outbox_selftest_gate()";

pub(super) async fn check(
    url: &str,
    writer_url: &str,
    program: &str,
    arguments: &[String],
) -> anyhow::Result<Vec<Check>> {
    let client = open(url).await?;
    let aggregate = format!("selftest-{}", Uuid::new_v4().simple());
    let run = || {
        let mut command = Command::new(program);
        command.args(arguments).arg(&aggregate).env("DATABASE_URL", writer_url).kill_on_drop(true);
        command.stdin(std::process::Stdio::null());
        tokio::spawn(async move { command.output().await })
    };
    client
        .batch_execute(CREATE_GATE)
        .await
        .context("failed to create a trigger on outbox; the selftest needs a role that can create one")?;
    let checked = async {
        Ok::<_, anyhow::Error>(vec![
            Check::new(
                "the writer appends one event and commits",
                one_event(&client, &aggregate, run()).await?,
            ),
            Check::new("its event can be read", readable(&client, &aggregate).await?),
            Check::new("its ids commit in their order", in_order(&client, &aggregate, run).await?),
        ])
    }
    .await;
    client.batch_execute(DROP_GATE).await?;
    client.execute("delete from outbox where aggregate_id = $1", &[&aggregate]).await?;
    checked
}

type Running = JoinHandle<std::io::Result<Output>>;

/// Waits for the writer to exit. The inner error describes a timeout or a failing exit status.
async fn await_exit(writer: Running) -> anyhow::Result<Result<(), String>> {
    let Ok(end) = tokio::time::timeout(WRITER_TIMEOUT, writer).await else {
        return Ok(Err(format!("the writer did not exit within {WRITER_TIMEOUT:?}")));
    };
    let output = end?.context("failed to run the writer")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    Ok(if output.status.success() {
        Ok(())
    } else {
        Err(format!("the writer exited with {}: {}", output.status, stderr.trim()))
    })
}

async fn count(client: &Client, aggregate: &str) -> anyhow::Result<i64> {
    let count = "select count(*) from outbox where aggregate_id = $1";
    Ok(client.query_one(count, &[&aggregate]).await?.get(0))
}

async fn one_event(
    client: &Client,
    aggregate: &str,
    writer: Running,
) -> anyhow::Result<Result<String, String>> {
    if let Err(why) = await_exit(writer).await? {
        return Ok(Err(why));
    }
    Ok(match count(client, aggregate).await? {
        1 => Ok("one row, committed".to_owned()),
        0 => {
            Err("no row found: the writer must commit, and use its last argument as aggregate id".to_owned())
        }
        rows => Err(format!("expected 1 row, found {rows}")),
    })
}

/// Checks that the payload is an object, that the event has a type, and that any `traceparent` is well formed.
async fn readable(client: &Client, aggregate: &str) -> anyhow::Result<Result<String, String>> {
    let row = "select jsonb_typeof(payload) as payload_kind, coalesce(event_type, payload ->> 'type') as event_type,
                      headers ->> 'traceparent' as traceparent, topic
                 from outbox where aggregate_id = $1 limit 1";
    let Some(row) = client.query_opt(row, &[&aggregate]).await? else {
        return Ok(Err("no row found".to_owned()));
    };
    let (kind, event_type): (&str, Option<&str>) = (row.get("payload_kind"), row.get("event_type"));
    let (traceparent, topic): (Option<&str>, &str) = (row.get("traceparent"), row.get("topic"));
    if kind != "object" {
        return Ok(Err(format!("the payload is a JSON {kind}; make it an object so fields can be added")));
    }
    let Some(event_type) = event_type else {
        return Ok(Err("no type: set event_type, or a field `type` in the payload".to_owned()));
    };
    let trace = match traceparent {
        Some(text) if text.len() == 55 && text.starts_with("00-") => "the event continues the writer's trace",
        Some(text) => {
            return Ok(Err(format!("headers.{} is not in W3C format: {text}", header::TRACEPARENT)));
        }
        None => "no traceparent, so the trace starts at the publisher",
    };
    Ok(Ok(format!("`{event_type}` for {topic}; {trace}")))
}

/// Counts this database's blocked sessions. The first number counts the sessions that the `CREATE_GATE` trigger has
/// paused during their commit. The second counts all sessions that are waiting for a lock.
async fn lock_waits(client: &Client) -> anyhow::Result<(i64, i64)> {
    let sql = "select count(*) filter (where locktype = 'advisory' and objid::bigint = $1
                                             and mode = 'ShareLock') as at_gate, count(*) as total
                     from pg_locks
                    where not granted
                      and pid in (select pid from pg_stat_activity where datname = current_database())";
    let row = client.query_one(sql, &[&GATE]).await?;
    Ok((row.get("at_gate"), row.get("total")))
}

/// Polls the counts of blocked sessions from [`lock_waits`] until they satisfy `condition`. Gives up and returns false
/// when the writer exits or `WRITER_TIMEOUT` has passed.
async fn poll_until(
    client: &Client,
    writer: &Running,
    condition: impl Fn((i64, i64)) -> bool,
) -> anyhow::Result<bool> {
    let deadline = Instant::now() + WRITER_TIMEOUT;
    while !writer.is_finished() && Instant::now() < deadline {
        if condition(lock_waits(client).await?) {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

async fn in_order(
    client: &Client,
    aggregate: &str,
    run: impl Fn() -> Running,
) -> anyhow::Result<Result<String, String>> {
    client.execute("select pg_advisory_lock($1)", &[&GATE]).await?;
    let first = run();
    if !poll_until(client, &first, |(gate, _)| gate == 1).await? {
        client.execute("select pg_advisory_unlock($1)", &[&GATE]).await?;
        return Ok(Err("the writer did not reach its commit on the second run".to_owned()));
    }
    let second = run();
    // Wait until both writers are blocked. A correct second writer blocks on a lock that the first writer holds. An
    // incorrect second writer reaches its commit, where the `CREATE_GATE` trigger pauses it like the first writer.
    let both_wait = poll_until(client, &second, |(_, all)| all == 2).await?;
    let (gate, _) = lock_waits(client).await?;
    client.execute("select pg_advisory_unlock($1)", &[&GATE]).await?;
    for writer in [first, second] {
        if let Err(why) = await_exit(writer).await? {
            return Ok(Err(why));
        }
    }
    Ok(match (both_wait, gate) {
        _ if count(client, aggregate).await? != 3 => {
            Err("three runs did not write exactly three rows".to_owned())
        }
        (true, 1) => Ok("a second writer of the aggregate waits for the first".to_owned()),
        (true, _) => Err("a second writer of the aggregate gets its id before the first commits, so events \
                          may be published out of order: use outbox_append(), or lock the aggregate's row \
                          before the INSERT"
            .to_owned()),
        (false, _) => Err("a second writer of the aggregate did not reach the outbox".to_owned()),
    })
}
