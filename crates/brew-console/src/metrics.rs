//! `/metrics`, which exports the latest sample of the consumer groups. The alerts then cover consumers in any language.

use std::collections::BTreeMap;

use inbox::status::ConsumerStatus;
use operations::status::Consumers;
use prometheus::{GaugeVec, Opts, Registry, TextEncoder};
use telemetry::catalogue::{self, Metric};

use crate::{
    problem::{Problem, Result},
    state::App,
};

pub(crate) async fn page(console: App) -> Result<String> {
    let consumers = console.monitor.consumers.get().await?;
    // An empty page would look healthy.
    if let Some(problem) = consumers.problems.first().filter(|_| consumers.all.is_empty()) {
        return Err(problem.clone().into());
    }
    render(&consumers).map_err(Problem::unavailable)
}

/// Each page has its own registry, so that a consumer's series end when it is gone.
fn render(consumers: &Consumers) -> prometheus::Result<String> {
    let registry = Registry::new();
    let mut gauges = BTreeMap::new();
    let mut set = |metric: Metric, labels: &[&str], value: f64| {
        if !gauges.contains_key(metric.name) {
            let gauge = GaugeVec::new(Opts::new(metric.name, metric.help), metric.labels)?;
            registry.register(Box::new(gauge.clone()))?;
            gauges.insert(metric.name, gauge);
        }
        gauges[metric.name].get_metric_with_label_values(labels).map(|series| series.set(value))
    };
    if consumers.may_lack_consumers {
        set(catalogue::GROUP_UNCHECKED, &["(unknown)"], 1.0)?;
    }
    for (name, newcomer) in &consumers.newcomers {
        set(catalogue::GROUP_DEAD_LETTERS, &[name.as_str()], newcomer.count as f64)?;
    }
    for consumer in &consumers.all {
        let name = consumer.name.as_str();
        if !consumer.is_refused {
            set(catalogue::GROUP_MEMBERS, &[name], consumer.members.len() as f64)?;
            let is_stopped = consumer.is_stopped || consumer.stop_reason.is_some();
            set(catalogue::GROUP_STOPPED, &[name], is_stopped.into())?;
        }
        let is_unchecked =
            consumer.is_refused || consumer.doubt.is_some() || consumer.unchecked_reason().is_some();
        set(catalogue::GROUP_UNCHECKED, &[name], is_unchecked.into())?;
        if let Some(count) = consumer.known_missing() {
            set(catalogue::GROUP_MISSING, &[name], count as f64)?;
        }
        if let Some(count) = consumer.dead_letters {
            set(catalogue::GROUP_DEAD_LETTERS, &[name], count as f64)?;
        }
        for (topic, lag) in &consumer.lag_by_topic {
            set(catalogue::GROUP_LAG, &[name, topic.as_str()], *lag as f64)?;
        }

        // Without a status, the values are unknown and must not appear as zero.
        if let Some(oldest_ms) = consumer.statuses.values().map(|status| status.oldest_age_ms).max() {
            let sum =
                |count: fn(&ConsumerStatus) -> i64| consumer.statuses.values().map(count).sum::<i64>() as f64;
            let is_paused = consumer.statuses.values().any(|status| status.is_paused);
            set(catalogue::CONSUMER_WAITING, &[name, "parked"], sum(ConsumerStatus::needing_an_operator))?;
            set(catalogue::CONSUMER_WAITING, &[name, "retrying"], sum(|status| status.retrying))?;
            set(catalogue::CONSUMER_WAITING, &[name, "queued"], sum(|status| status.queued))?;
            set(catalogue::CONSUMER_OLDEST, &[name], oldest_ms as f64 / 1000.0)?;
            set(catalogue::CONSUMER_PAUSED, &[name], is_paused.into())?;
            set(catalogue::CONSUMER_GAPS, &[name], sum(|status| status.gaps.len() as i64))?;
        }
    }

    // `auth` records the expiry of the console's own certificate in the process's registry.
    let mut families = prometheus::default_registry().gather();
    families.retain(|family| family.name() == catalogue::CERTIFICATE_EXPIRY.name);
    families.extend(registry.gather());
    TextEncoder::new().encode_to_string(&families)
}
