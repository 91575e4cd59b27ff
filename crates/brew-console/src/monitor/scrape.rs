//! Reads the event counts from other programs' metrics, which are in the Prometheus text format.

use std::sync::LazyLock;

use regex::Regex;
use telemetry::catalogue::CONSUMER_EVENTS;
use url::Url;

use crate::problem::{Problem, Result, panel};

static LABEL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"^\s*(?<name>\w+)\s*=\s*"(?<value>(?:[^"\\]|\\.)*)"\s*,?"#).ok());

pub(super) async fn scrape((url, client): &(Url, reqwest::Client)) -> Result<String> {
    let get = async { client.get(url.clone()).send().await?.error_for_status()?.text().await };
    let source = format!("the metrics at {}", url.origin().ascii_serialization());
    panel(&source, async { get.await.map_err(|error| Problem::unavailable(error.without_url())) }).await
}

/// Returns how many events the consumer group `group` has handled with `outcome`.
pub(super) fn events(metrics: &str, group: &str, outcome: &str) -> Option<i64> {
    let group = group.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let value = |line: &str| {
        let mut rest =
            line.trim_start().strip_prefix(CONSUMER_EVENTS.name)?.trim_start().strip_prefix('{')?;
        let mut matching = 0;
        while let Some(label) = LABEL.as_ref()?.captures(rest) {
            let pair = [&label["name"], &label["value"]];
            matching += usize::from(pair == ["group", &group] || pair == ["outcome", outcome]);
            rest = &rest[label[0].len()..];
        }
        // A timestamp or an exemplar can follow the value.
        let value: f64 = rest.trim_start().strip_prefix('}')?.split_whitespace().next()?.parse().ok()?;
        (matching == 2 && value.is_finite()).then_some(value as i64)
    };
    metrics.lines().filter_map(value).reduce(i64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_read_in_every_form_that_the_format_allows() {
        let metrics = r#"
            NAME{group="a",outcome="inserted"} 1
            NAME{outcome="inserted", note="\"} 5 ", group="a",} 2.0e1 1700000000000
            NAME{subgroup="a",outcome="inserted"} 300
            NAME_created{group="a",outcome="inserted"} 4000
            # NAME{group="a",outcome="inserted"} 50000"#;
        assert_eq!(events(&metrics.replace("NAME", CONSUMER_EVENTS.name), "a", "inserted"), Some(21));
    }
}
