//! Measures the cost of tracing in the relay: with tracing off, with every trace sampled, and with one in ten sampled.

use serde::Serialize;

use super::{
    args::Args,
    collector::Collector,
    correctness::Checked,
    drain::{Drain, Drained, WARMUP},
    environment::{Environment, Part},
};

/// The environment variable that gives the publisher its span collector's URL. An empty value turns tracing off.
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// The result for one sampling rate.
#[derive(Debug, Serialize)]
pub(crate) struct Traced {
    /// The percentage of events whose trace is sampled, or `None` if tracing is off.
    pub(crate) percent: Option<u64>,
    pub(crate) drained: Checked<Drained>,
    /// The number of spans that the collector received.
    pub(crate) collected: u64,
}

impl Traced {
    pub(crate) fn name(&self) -> &'static str {
        match self.percent {
            None => "tracing off",
            Some(100) => "every trace sampled",
            Some(_) => "one trace in ten",
        }
    }
}

/// Measures the drain rate of three publishers, one for each sampling rate. Their rounds alternate, so that other load
/// on the machine affects them equally.
pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Vec<Traced>> {
    let mut running = Vec::new();
    for (part, percent) in [(Part::Untraced, None), (Part::Traced, Some(100)), (Part::TracedTenth, Some(10))]
    {
        let collector = Collector::start().await?;
        let endpoint = if percent.is_some() { collector.url.clone() } else { String::new() };
        let drain = Drain::open(env, part, &[(ENDPOINT, endpoint)], WARMUP.min(args.events)).await?;
        running.push((percent, drain, collector));
    }
    'rounds: for _ in 0..args.repeats {
        for (_, drain, _) in &mut running {
            if !drain.round(args).await? {
                break 'rounds;
            }
        }
    }
    let mut all = Vec::new();
    for (percent, drain, collector) in running {
        let drained = drain.close().await?;
        all.push(Traced { percent, drained, collected: collector.close().await? });
    }
    Ok(all)
}
