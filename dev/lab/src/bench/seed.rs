//! Generates benchmark events and inserts them in bulk.

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use tokio_postgres::{Client, types::ToSql};
use uuid::Uuid;

use super::environment::{Environment, Part};

pub(crate) const EVENT_TYPE: &str = "bench.event";

/// Size of a payload as JSON text, in bytes.
const PAYLOAD_BYTES: usize = 300;

/// The number of concurrent writers. Only one writer inserts the events of a given aggregate, so those events commit in
/// the order of their outbox ids.
const WRITERS: u64 = 4;

/// The maximum number of statements that one writer has in flight.
const PIPELINED: usize = 4;

const INSERT: &str = "
    insert into outbox (aggregate_id, topic, payload, event_type, headers)
    select e.aggregate_id, $3, e.payload::jsonb, $4, $5::text::jsonb
      from unnest($1::text[], $2::text[]) with ordinality as e(aggregate_id, payload, position)
     order by e.position";

/// The same insert without the event type and the headers, for comparisons with other relays.
const PLAIN_INSERT: &str = "
    insert into outbox (aggregate_id, topic, payload)
    select e.aggregate_id, $3, e.payload::jsonb
      from unnest($1::text[], $2::text[]) with ordinality as e(aggregate_id, payload, position)
     order by e.position";

/// Returns how many distinct aggregates to use for the given number of events.
pub(crate) fn aggregates(events: u64) -> u64 {
    (events / 20).clamp(16, 10_000)
}

/// Returns the payload of event `number`. About half of it is random values, and half is English text.
pub(crate) fn payload(number: u64, aggregate: &str) -> String {
    const WORDS: &str = "leave at the door please ring twice fragile goods inside handle with care ";
    let mut random = fastrand::Rng::with_seed(number);
    let mut text = format!(
        r#"{{"type": "{EVENT_TYPE}", "seq": {number}, "aggregate": "{aggregate}", "total_minor": {}, "#,
        random.u32(100..100_000),
    );
    text += &format!(r#""customer": "{:016x}{:016x}", "note": ""#, random.u64(..), random.u64(..));
    while text.len() < PAYLOAD_BYTES - 2 {
        let from = random.usize(..WORDS.len() - 1);
        text.extend(WORDS[from..].chars().take(PAYLOAD_BYTES - 2 - text.len()));
    }
    text + r#""}"#
}

/// Returns a `traceparent` header value with a new trace id. Benchmark events carry this header to be realistic, since
/// a real service adds it to every event.
pub(crate) fn traceparent(sampled: bool) -> String {
    let id = Uuid::new_v4().simple().to_string();
    format!("00-{id}-{}-0{}", &id[..16], u8::from(sampled))
}

/// Returns N such that one in N traces is sampled: 10 for [`Part::TracedTenth`], and otherwise 1.
fn sampling_interval(part: Part) -> u64 {
    if part == Part::TracedTenth { 10 } else { 1 }
}

/// Inserts `events` events for `topic` into the outbox of the benchmark scenario `part`, in transactions of `rows` rows
/// each.
pub(crate) async fn fill(
    env: &Environment,
    part: Part,
    topic: &str,
    events: u64,
    rows: usize,
) -> anyhow::Result<()> {
    let write = async |writer: u64| {
        let client = env.connect(part).await?;
        client.batch_execute("set synchronous_commit = off").await?;
        write(&client, writer, part, topic, events, rows).await
    };
    try_join_all((0..WRITERS).map(write)).await?;
    Ok(())
}

async fn write(
    client: &Client,
    writer: u64,
    part: Part,
    topic: &str,
    events: u64,
    rows: usize,
) -> anyhow::Result<()> {
    let statement = &client.prepare(if part.is_comparison() { PLAIN_INSERT } else { INSERT }).await?;
    let interval = sampling_interval(part);
    let headers: &Vec<String> = &(0..interval)
        .map(|number| serde_json::json!({ "traceparent": traceparent(number == 0) }).to_string())
        .collect();
    let mut random = fastrand::Rng::with_seed(events + writer);
    let aggregates_per_writer = aggregates(events) / WRITERS;
    let event = move |number: u64| {
        let aggregate = format!("bench-{}", random.u64(..aggregates_per_writer) * WRITERS + writer);
        let payload = payload(number, &aggregate);
        (aggregate, payload)
    };
    let step = usize::try_from(WRITERS).unwrap_or(usize::MAX);
    stream::iter((writer..events).step_by(step).map(event))
        .chunks(rows)
        .zip(stream::iter(headers.iter().cycle()))
        .map(|(chunk, headers)| async move {
            let (aggregates, payloads): (Vec<String>, Vec<String>) = chunk.into_iter().unzip();
            let all: [&(dyn ToSql + Sync); 5] = [&aggregates, &payloads, &topic, &EVENT_TYPE, headers];
            client.execute(statement, &all[..statement.params().len()]).await.map(drop)
        })
        .buffered(PIPELINED)
        .try_collect::<()>()
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_payload_is_300_bytes_of_json_that_contain_the_event_number() {
        for number in [0, 7, 9_999_999] {
            let text = payload(number, "bench-9999");
            assert_eq!(text.len(), PAYLOAD_BYTES);
            let json: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!(json["seq"], number);
        }
    }
}
