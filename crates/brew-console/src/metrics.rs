//! `/metrics`, which exports the latest sample of the consumer groups. The alerts then cover consumers in any language.

use std::collections::BTreeMap;

use prometheus::{GaugeVec, Opts, Registry, TextEncoder};
use telemetry::catalogue::{self, Metric};

use crate::{
    monitor::Consumers,
    problem::{Problem, Result},
    state::App,
};

pub(crate) async fn page(console: App) -> Result<String> {
    let consumers = console.monitor.consumers.get().await?;
    // An empty page would look healthy.
    if let Some(problem) = consumers.problems.first().filter(|_| consumers.all.is_empty()) {
        return Err(problem.clone());
    }
    render(&consumers).map_err(Problem::unavailable)
}

/// Each page has its own registry, so that a consumer's series end when it is gone.
fn render(consumers: &Consumers) -> prometheus::Result<String> {
    let registry = Registry::new();
    let mut gauges = BTreeMap::new();
    let mut set = |metric: Metric, labels: &[&String], value: f64| {
        if !gauges.contains_key(metric.name) {
            let gauge = GaugeVec::new(Opts::new(metric.name, metric.help), metric.labels)?;
            registry.register(Box::new(gauge.clone()))?;
            gauges.insert(metric.name, gauge);
        }
        gauges[metric.name].get_metric_with_label_values(labels).map(|series| series.set(value))
    };
    for (name, count) in &consumers.newcomers {
        set(catalogue::GROUP_DEAD_LETTERS, &[name], *count as f64)?;
    }
    for consumer in &consumers.all {
        let name = &consumer.name;
        set(catalogue::GROUP_MEMBERS, &[name], consumer.members.len() as f64)?;
        set(catalogue::GROUP_STOPPED, &[name], consumer.is_stopped.into())?;
        if consumer.missing > 0 || !consumer.is_unchecked {
            set(catalogue::GROUP_MISSING, &[name], consumer.missing as f64)?;
        }
        if let Some(count) = consumer.dead_letters {
            set(catalogue::GROUP_DEAD_LETTERS, &[name], count as f64)?;
        }
        for (topic, lag) in &consumer.lag_by_topic {
            set(catalogue::GROUP_LAG, &[name, topic], *lag as f64)?;
        }
    }
    TextEncoder::new().encode_to_string(&registry.gather())
}
