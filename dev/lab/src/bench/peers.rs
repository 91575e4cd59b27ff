//! Compares Brew with Debezium and with the minimal poller in `dev/bench/poller`. All three get the same events, which
//! have only an aggregate id, a topic and a payload.

use std::{path::Path, process::Stdio};

use serde::Serialize;
use telemetry::output::note;
use tokio::process::Command;

use super::{
    args::Args,
    correctness::Checked,
    debezium,
    drain::{Drain, Drained, WARMUP},
    environment::{Environment, Part},
    latency::Latency,
};
use crate::service_process::ServiceProcess;

/// The outbox that a team would write itself: six columns, and an index on the pending rows.
pub(super) const PLAIN_OUTBOX: &str = "
    create table outbox (id bigserial primary key, aggregate_id text not null, topic text not null,
                         payload jsonb not null, created_at timestamptz not null default now(),
                         published_at timestamptz);
    create index on outbox (id) where published_at is null";

/// Debezium needs a longer warm-up than the other relays, because its CPU use falls while the JVM compiles its code.
const JVM_WARMUP_FACTOR: u64 = 16;

/// The connector's options for the plain outbox. The benchmark flushes the WAL by emitting logical decoding messages.
/// Debezium must ignore these messages, because they have no topic.
const CONNECTOR: &str = "
    table.include.list=public.outbox
    message.prefix.exclude.list=.*
    transforms.outbox.table.field.event.key=aggregate_id
    transforms.outbox.table.fields.additional.placement=id:header:outbox-id,aggregate_id:header:aggregate-id
    transforms.outbox.route.by.field=topic";

#[derive(Serialize)]
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    pub(crate) drained: Checked<Drained>,
    /// `None` if the relay failed its correctness check.
    pub(crate) latency: Option<Latency>,
}

/// Measures Brew and the poller in alternating rounds. `parts` holds Brew's benchmark scenario, followed by the
/// poller's.
pub(super) async fn pollers(
    env: &Environment,
    args: &Args,
    program: &Path,
    parts: [Part; 2],
) -> anyhow::Result<Vec<Contender>> {
    let warmup = WARMUP.min(args.events);
    let mut brew = Drain::open(env, parts[0], &[], warmup).await?;
    let client = env.create_database(parts[1]).await?;
    client.batch_execute(PLAIN_OUTBOX).await?;
    let start = || {
        let mut command = Command::new(program);
        command.env("DATABASE_URL", env.url(parts[1])?).env("KAFKA_BROKERS", env.kafka()?.brokers);
        ServiceProcess::spawn("the Go poller", command.stdout(Stdio::null()).kill_on_drop(true))
    };
    let mut poller = Drain::with_relay(env, parts[1], client, async |_| start(), warmup).await?;
    for _ in 0..args.repeats {
        if !brew.round(args).await? || !poller.round(args).await? {
            break;
        }
    }
    // As in `connectors`, the first latency runs only warm the broker.
    for drain in [&mut brew, &mut poller] {
        drain.measure_latency(args).await?;
    }
    Ok(vec![finish("Brew", brew, args).await?, finish("Go poller", poller, args).await?])
}

/// Measures Debezium and connector mode in alternating rounds, with the same table definition and connector file.
pub(super) async fn connectors(
    env: &Environment,
    args: &Args,
    jars: &Path,
) -> anyhow::Result<[Contender; 2]> {
    let folder = tempfile::tempdir()?;
    let prepare = async |part| {
        let client = env.create_database(part).await?;
        let publication = "create publication dbz_publication for table outbox with (publish = 'insert')";
        client.batch_execute(&format!("{PLAIN_OUTBOX}; drop index outbox_id_idx; {publication}")).await?;
        debezium::configure(env, part, folder.path(), CONNECTOR).await?;
        anyhow::Ok(client)
    };
    let warmup = WARMUP.min(args.events);
    let client = prepare(Part::Debezium).await?;
    let start = async |client: &_| debezium::start(client, jars, folder.path()).await;
    let mut peer = Drain::with_relay(env, Part::Debezium, client, start, JVM_WARMUP_FACTOR * warmup).await?;
    let client = prepare(Part::Connector).await?;
    let start = async |client: &_| debezium::start_brew(env, Part::Connector, client, folder.path()).await;
    let mut brew = Drain::with_relay(env, Part::Connector, client, start, warmup).await?;
    for _ in 0..args.repeats {
        for drain in [&mut brew, &mut peer] {
            drain.round(args).await?;
        }
    }
    // The first latency run would pay for compiling the broker's code for small requests, so it is discarded.
    for drain in [&mut brew, &mut peer] {
        drain.measure_latency(args).await?;
    }
    let brew = finish("Brew, connector mode", brew, args).await?;
    let peer = finish("Debezium", peer, args).await?;
    for part in [Part::Debezium, Part::Connector] {
        debezium::drop_slot(&env.connect(part).await?).await?;
    }
    Ok([peer, brew])
}

async fn finish(name: &'static str, mut drain: Drain<'_>, args: &Args) -> anyhow::Result<Contender> {
    note(format_args!("  latency of {name}"));
    let latency = drain.measure_latency(args).await?;
    let drained = drain.close().await?;
    Ok(Contender { name, latency: drained.check.passed().then_some(latency), drained })
}
