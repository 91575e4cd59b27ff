//! Reads the event counts from other programs' metrics, which are in the Prometheus text format.

use std::sync::LazyLock;

use futures::future::join_all;
use operations::{
    status::Consumers,
    timed::{self, ReadError},
};
use regex::Regex;
use reqwest::Client;
use telemetry::catalogue::CONSUMER_EVENTS;
use url::Url;

use crate::problem::Problem;

static LABEL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"^\s*(?<name>\w+)\s*=\s*"(?<value>(?:[^"\\]|\\.)*)"\s*,?"#).ok());

/// Reads the metrics of the consumers' admin ports.
pub(super) struct Scraper<'a> {
    urls: &'a [Url],
    /// One for each of `urls`, once it is built.
    clients: Vec<Client>,
}

impl<'a> Scraper<'a> {
    pub(super) fn new(urls: &'a [Url]) -> Self {
        Self { urls, clients: Vec::new() }
    }

    /// Sets the numbers of applied and skipped events in `sample`, and adds a problem for each port that fails.
    pub(super) async fn add_counts(&mut self, sample: &mut Consumers) {
        sample.problems.extend(timed::read("the metrics", self.build_clients()).await.err());

        let mut metrics = String::new();
        for scraped in
            join_all(self.urls.iter().zip(&self.clients).map(|(url, client)| scrape(url, client))).await
        {
            match scraped {
                Ok(text) => metrics += &(text + "\n"),
                Err(problem) => sample.problems.push(problem),
            }
        }
        for consumer in &mut sample.all {
            consumer.applied = events(&metrics, &consumer.name, "inserted");
            consumer.skipped = events(&metrics, &consumer.name, "skipped").or(consumer.applied.map(|_| 0));
        }
    }

    async fn build_clients(&mut self) -> Result<(), Problem> {
        for url in &self.urls[self.clients.len()..] {
            let builder = telemetry::proxy::client_for(url.as_str());
            // Build the HTTP client on a blocking thread, because it reads the system's certificates.
            let client =
                tokio::task::spawn_blocking(|| builder.build()).await.map_err(Problem::unavailable)?;
            self.clients.push(client.map_err(Problem::unavailable)?);
        }
        Ok(())
    }
}

async fn scrape(admin_port: &Url, client: &Client) -> Result<String, ReadError> {
    let source = format!("the metrics at {}", admin_port.origin().ascii_serialization());
    let read = async {
        let url = admin_port.join("metrics").map_err(Problem::unavailable)?;
        let text = async { client.get(url).send().await?.error_for_status()?.text().await };
        text.await.map_err(|error| Problem::unavailable(error.without_url()))
    };
    timed::read(&source, read).await
}

/// Returns how many events the consumer group `group` has handled with `outcome`.
fn events(metrics: &str, group: &str, outcome: &str) -> Option<i64> {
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
