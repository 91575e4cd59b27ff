//! Measures whether a publisher drains a large backlog at the same rate as a small one. With `--held-snapshot`, a
//! transaction keeps a snapshot open during the drain, which prevents Postgres from removing dead rows and dead index
//! entries.

use messaging::reader::Ends;
use serde::Serialize;
use telemetry::output::note;

use super::{
    args::Args,
    correctness::Checked,
    drain::{Sample, Until, check_topic, vacuum_and_checkpoint, watch_drain},
    environment::{Environment, Part, TIMEOUT},
    meter::{Measurement, Meter, wait_for_quiet},
    seed::fill,
    services::{create_outbox, start_publisher},
};

/// The backlog is written in transactions of this many rows, because small transactions would take too long.
const ROWS_PER_TRANSACTION: usize = 1000;

#[derive(Debug, Serialize)]
pub(crate) struct BacklogDrain {
    pub(crate) held_snapshot: bool,
    pub(crate) span: Measurement,
    /// Events per second in each tenth of the backlog.
    pub(crate) tenths: Vec<f64>,
    pub(crate) resident_mb: f64,
    pub(crate) samples: Vec<Sample>,
}

pub(crate) async fn measure(
    env: &Environment,
    args: &Args,
    events: u64,
) -> anyhow::Result<Checked<BacklogDrain>> {
    let client = create_outbox(env, Part::Backlog).await?;
    let topic = env.create_topic(Part::Backlog).await?;
    note(format_args!("  writing {events} events ..."));
    fill(env, Part::Backlog, &topic, events, ROWS_PER_TRANSACTION).await?;
    vacuum_and_checkpoint(&client).await?;
    // The snapshot is released when this connection is dropped.
    let holder = env.connect(Part::Backlog).await?;
    if args.held_snapshot {
        let hold = "begin isolation level repeatable read; select count(*) from outbox_shard";
        holder.batch_execute(hold).await?;
    }
    wait_for_quiet(env, args.quiet_wait).await?;
    let ends = Ends::of(&env.kafka()?, &topic, TIMEOUT).await?;
    let until = Until::Records(events);
    let start = until.read_start(&ends).await?;
    let mut publisher = start_publisher(env, Part::Backlog, &[])?;
    let meter = Meter::start(env, Some(publisher.pid()?), &client).await?;
    let samples = watch_drain(&ends, until, start, &mut publisher).await?;
    let seconds = samples.last().map_or(0.0, |last| last.seconds);
    let span = meter.stop(events, seconds, &client).await?;
    drop(holder);
    let resident_mb = publisher.stop_with_peak_mb().await?;
    let check = check_topic(env, &topic, events, &client).await?;
    let tenths = tenths(&samples);
    let held_snapshot = args.held_snapshot;
    Ok(Checked::new(check, BacklogDrain { held_snapshot, span, tenths, resident_mb, samples }))
}

/// Splits the drained events into ten equal parts, and returns the events per second in each part.
fn tenths(samples: &[Sample]) -> Vec<f64> {
    let all = samples.last().map_or(0, |last| last.events);
    let at = |tenth: i64| samples.iter().find(|sample| sample.events >= all * tenth / 10);
    let rate = |tenth| {
        let (from, to) = at(tenth).zip(at(tenth + 1))?;
        Some((to.events - from.events) as f64 / (to.seconds - from.seconds))
    };
    (0..10).filter_map(rate).filter(|rate| rate.is_finite()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ten rates are equal for a steady drain, and decrease for a drain that slows down.
    #[test]
    fn drain_rate_is_computed_separately_for_each_tenth_of_the_backlog() {
        let sample = |seconds: f64, events| Sample { seconds, events };
        let steady: Vec<_> = (0..=20).map(|at| sample(f64::from(at), i64::from(at) * 50)).collect();
        assert_eq!(tenths(&steady), [50.0; 10]);
        let slower: Vec<_> = (0..=10).map(|at| sample(f64::from(at * at), i64::from(at) * 100)).collect();
        assert!(tenths(&slower).is_sorted_by(|a, b| a > b));
        assert!(tenths(&[]).is_empty());
    }
}
