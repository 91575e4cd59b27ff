//! Parses the values of `--handler` and `--watch`.

use std::fmt;

use anyhow::{Context, anyhow, ensure};
use reqwest::Url;

use super::addresses::APPLICATION;
use crate::arguments::topic_name;

/// What one receiver reads, and where it posts.
pub(super) struct Handler {
    pub(super) consumer: String,
    pub(super) topics: Vec<String>,
    pub(super) url: Url,
}

impl Handler {
    /// No error quotes a value, because a URL can contain a password.
    pub(super) fn parse_all(values: &[String], topics: &[String]) -> anyhow::Result<Vec<Self>> {
        let mut handlers: Vec<Self> = Vec::new();
        for value in values {
            let handler = Self::parse(value, topics).context("--handler")?;
            ensure!(
                handlers.iter().all(|other| other.consumer != handler.consumer),
                "two handlers have the consumer name {}; name one, as in --handler billing=URL",
                handler.consumer
            );
            handlers.push(handler);
        }
        Ok(handlers)
    }

    fn parse(value: &str, all_topics: &[String]) -> anyhow::Result<Self> {
        // An `=` after a slash belongs to the URL's query.
        let (prefix, url) =
            value.split_once('=').filter(|(prefix, _)| !prefix.contains('/')).unwrap_or((APPLICATION, value));
        let url = Url::parse(url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.context("the URL must start with http:// or https://")?;

        let Reader { consumer, topics } = Reader::parse(prefix, all_topics)?;
        Ok(Self { consumer, topics, url })
    }
}

/// A consumer and its topics.
pub(super) struct Reader {
    pub(super) consumer: String,
    pub(super) topics: Vec<String>,
}

impl Reader {
    /// Parses `CONSUMER[:TOPIC,...]`.
    pub(super) fn parse(text: &str, all_topics: &[String]) -> anyhow::Result<Self> {
        let (consumer, topics) = match text.split_once(':') {
            Some((consumer, list)) => (consumer, list.split(',').map(str::to_owned).collect()),
            None => (text, all_topics.to_vec()),
        };
        let consumer = topic_name(consumer).map_err(|rule| anyhow!("for the consumer, {rule}"))?;
        for topic in &topics {
            ensure!(all_topics.contains(topic), "add --topic {topic}");
        }
        Ok(Self { consumer, topics })
    }
}

impl fmt::Display for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = self.url.origin().ascii_serialization();
        write!(f, "{}: {} -> {origin}{}", self.consumer, self.topics.join(", "), self.url.path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(values: &[&str]) -> Result<Vec<String>, String> {
        let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
        let handlers = Handler::parse_all(&values, &["a".to_owned(), "b".to_owned()]);
        handlers.map(|all| all.iter().map(Handler::to_string).collect()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn handler_has_an_optional_consumer_and_topics() {
        let handlers = parse(&["http://me:hunter2@h:1/e?key=hunter2", "c=http://h/e", "d:b=https://h/e?x=y"]);
        assert_eq!(
            handlers.unwrap(),
            ["app: a, b -> http://h:1/e", "c: a, b -> http://h/e", "d: b -> https://h/e"]
        );
    }

    #[test]
    fn bad_handler_is_explained() {
        for (values, cause) in [
            (&["localhost:8000/events"][..], "must start with http://"),
            (&["c:x=http://h"], "add --topic x"),
            (&["c d=http://h"], "for the consumer"),
            (&["http://h/a", "http://h/b"], "two handlers have the consumer name app"),
        ] {
            let error = parse(values).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
