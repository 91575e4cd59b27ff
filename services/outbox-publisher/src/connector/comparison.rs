//! Compares Brew's records with the connector's latest records in Kafka. The connector's file alone does not
//! determine them, because the Connect worker supplies the converters that the file does not name.

use std::{collections::BTreeSet, time::Duration};

use events::header;
use futures::future::join_all;
use messaging::{KafkaOptions, Received, admin};
use regex::Regex;
use relay::connector::{Data, RawRecord};
use serde_json::Value;

use super::{Source, handover::Inspected, router_options::RouterOptions, sample};
use crate::settings::Settings;

pub(crate) const CONVERTER_FIX: &str = "give the file the converters that the connector really uses. If its own \
    configuration names no converter class, Connect ignores that converter's options too, so copy both the class and \
    `schemas.enable` from the worker";
pub(crate) const UNSURE_FIX: &str =
    "compare the connector's records with the dry run's samples and the file's converters";

const MAX_TOPICS: usize = 20;
const RECORDS_PER_TOPIC: usize = 5;
/// Reading starts this far before a partition's end, which may hold transaction markers and other producers' records.
const TAIL_OFFSETS: i64 = 50;
const TAIL_BYTES: usize = 1 << 20;
/// Recent versions of Debezium put the connector's `topic.prefix` in this header.
const CONNECTOR_HEADER: &str = "__debezium.context.connectorLogicalName";

/// The result of the comparison, with its description.
pub(crate) enum Verdict {
    Same(String),
    Unsure(String),
    Different(String),
}

/// What a key or a value shows about its converter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    WithSchema,
    JsonString,
    Plain,
}

impl Form {
    /// A null has no form.
    fn of(bytes: &[u8]) -> Option<Self> {
        match json(bytes) {
            _ if bytes.is_empty() => None,
            Some(Value::Null) => None,
            Some(Value::String(_)) => Some(Self::JsonString),
            Some(value)
                if value.get("schema").is_some_and(Value::is_object) && value.get("payload").is_some() =>
            {
                Some(Self::WithSchema)
            }
            _ => Some(Self::Plain),
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::WithSchema => "JSON with a schema",
            Self::JsonString => "a quoted JSON string",
            Self::Plain => "plain data without a schema or quotes",
        }
    }
}

/// A record in Kafka that the connector may have sent.
struct Candidate {
    sent: Received,
    /// Brew's record for the same row, if that row is still stored.
    own: Option<RawRecord>,
}

impl Candidate {
    /// If the row is gone, this compares only the record's form with the forms of Brew's `examples`.
    fn difference(&self, examples: &[&RawRecord]) -> Option<String> {
        let examples = self.own.as_ref().map_or_else(|| examples.to_vec(), |own| vec![own]);
        let compare_form = |part: &str, sent: &[u8], read: fn(&RawRecord) -> &[u8]| {
            let found = Form::of(sent)?;
            let forms: Vec<_> = examples.iter().copied().map(read).filter_map(Form::of).collect();
            let own = forms.first().filter(|_| !forms.contains(&found))?;
            Some(format!("its {part} is {}, but Brew would send {}", found.describe(), own.describe()))
        };
        let compare_key = || {
            let own = self.own.as_ref().map(key).filter(|own| **own != *self.sent.key)?;
            let sent = String::from_utf8_lossy(&self.sent.key);
            Some(format!("its key is {sent:.200}, but Brew would send {:.200}", String::from_utf8_lossy(own)))
        };

        let difference = compare_form("key", &self.sent.key, key)
            .or_else(compare_key)
            .or_else(|| compare_form("value", &self.sent.payload, value))
            .or_else(|| compare_form("id header", sent_id(&self.sent), id))?;
        Some(format!("the record at {} differs from Brew's: {difference}", self.sent.place()))
    }

    /// This proves no fault, because the application may have updated the row.
    fn has_other_value(&self) -> bool {
        let sent = self.sent.payload.as_slice();
        self.own
            .as_ref()
            .map(value)
            .is_some_and(|own| own != sent && (json(own).is_none() || json(own) != json(sent)))
    }
}

/// Reads the end of the connector's topics. It joins no consumer group, and creates no topic.
pub(crate) async fn compare(
    settings: &Settings,
    name: &str,
    inspected: &mut Inspected,
) -> Result<Verdict, outbox::Error> {
    let Inspected { found, client } = inspected;
    let source = &settings.connectors[name];
    let kafka = &settings.kafka;
    let timeout = settings.relay.connect_timeout();
    let sampled: BTreeSet<String> = found.topics().collect();
    let pattern = topic_pattern(source);
    let is_routed = |topic: &str| {
        sampled.contains(topic) || pattern.as_ref().is_some_and(|pattern| pattern.is_match(topic))
    };

    let mut topics: Vec<String> = match admin::topics(kafka, timeout).await {
        Ok(existing) => existing.into_keys().collect(),
        Err(error) => return Ok(not_compared(&telemetry::chain(&error))),
    };
    let could_be_any = pattern.is_none() && sampled.is_empty();
    topics.retain(|topic| is_routed(topic) || (could_be_any && !topic.starts_with('_')));
    topics.sort_by_key(|topic| !sampled.contains(topic));
    topics.truncate(MAX_TOPICS);

    let prefix = source.connector.resolved(source.connector.topic_prefix_option()).ok().flatten();
    let prefix = prefix.as_deref();
    let mut why_none =
        format!("{} topic(s) were read, and none ends with a record of this connector", topics.len());
    let mut proved = Vec::new();
    let mut presumed = Vec::new();
    for tail in join_all(topics.iter().map(|topic| read_tail(kafka, topic, prefix, timeout))).await {
        let records = tail.inspect_err(|error| why_none = telemetry::chain(error)).unwrap_or_default();
        let ids: Vec<_> = records.iter().map(|sent| header_text(sent_id(sent))).collect();
        let mut rows: Vec<RawRecord> = Vec::new();
        for one in found.tables.iter().filter(|one| !one.events.is_empty()) {
            let events = sample::rows_with_ids(source, client, &one.table, &ids).await?;
            rows.extend(events.into_iter().flat_map(|event| event.record));
        }
        for (sent, wanted) in records.into_iter().zip(ids) {
            let position =
                rows.iter().position(|row| row.topic == sent.topic && header_text(id(row)) == wanted);
            let own = position.map(|position| rows.swap_remove(position));
            if own.is_some() || (prefix.is_some() && sent.header(CONNECTOR_HEADER).is_some()) {
                proved.push(Candidate { sent, own });
            } else if is_routed(&sent.topic) {
                presumed.push(Candidate { sent, own });
            }
        }
    }

    let invented: Vec<_> = found.tables.iter().map(|one| sample::invented_row(source, &one.table)).collect();
    let events = invented.iter().chain(found.tables.iter().flat_map(|one| &one.events));
    let examples: Vec<&RawRecord> = events.flat_map(|event| &event.record).collect();
    if examples.is_empty() {
        return Ok(not_compared("Brew has no row to map"));
    }
    Ok(judge(&proved, &presumed, &examples).unwrap_or_else(|| not_compared(&why_none)))
}

/// A row or a header shows that the `proved` records are the connector's. The `presumed` ones are only in its topics,
/// which other connectors may share. Returns `None` if there are no records.
fn judge(proved: &[Candidate], presumed: &[Candidate], examples: &[&RawRecord]) -> Option<Verdict> {
    let candidates = [proved, presumed].into_iter().find(|records| !records.is_empty())?;
    let differences: Vec<_> = candidates.iter().filter_map(|one| one.difference(examples)).collect();
    let is_certain = !proved.is_empty() || differences.len() == candidates.len();
    if let Some(first) = differences.into_iter().next() {
        return Some(if is_certain { Verdict::Different(first) } else { Verdict::Unsure(first) });
    }

    Some(match candidates.iter().find(|one| one.has_other_value()) {
        Some(one) => Verdict::Unsure(format!(
            "the record at {} has another value than its row gives",
            one.sent.place()
        )),
        None => Verdict::Same(format!(
            "{} of the connector's records were compared, and have Brew's form",
            candidates.len()
        )),
    })
}

fn not_compared(why: &str) -> Verdict {
    Verdict::Unsure(format!("no record of the connector could be compared ({why})"))
}

/// Matches the topics that `route.topic.replacement` can give. Returns `None` if it can give any topic.
fn topic_pattern(source: &Source) -> Option<Regex> {
    let replacement = RouterOptions::read(&source.connector).ok()?.topic_replacement;
    let group = Regex::new(r"\$\{\w+\}|\$\d").ok()?;
    let literals: Vec<_> =
        group.split(&replacement).map(|text| regex::escape(&text.replace('\\', ""))).collect();
    if literals.iter().all(String::is_empty) {
        return None;
    }
    Regex::new(&format!("^{}$", literals.join(".*"))).ok()
}

/// Returns the last records of the topic's longest partition that a connector with this `topic.prefix` may have sent.
async fn read_tail(
    kafka: &KafkaOptions,
    topic: &str,
    prefix: Option<&str>,
    timeout: Duration,
) -> Result<Vec<Received>, messaging::Error> {
    let ranges = admin::offsets(kafka, topic, timeout).await?;
    let filled = ranges.iter().enumerate().filter(|(_, range)| range.start < range.end);
    let Some((partition, range)) = filled.max_by_key(|(_, range)| range.end - range.start) else {
        return Ok(Vec::new());
    };
    let start = (partition, range.end - TAIL_OFFSETS);
    let tail = messaging::reader::read_from(kafka, topic, start, TAIL_BYTES, timeout).await?;

    let is_from_connector = |record: &Received| match record.header(CONNECTOR_HEADER) {
        _ if sent_id(record).is_empty() => false,
        Some(name) => prefix.is_none_or(|prefix| header_text(name.as_bytes()) == prefix),
        None => record.header(header::EVENT_ID).is_none(),
    };
    Ok(tail.records.into_iter().rev().filter(is_from_connector).take(RECORDS_PER_TOPIC).collect())
}

/// Returns a header's text without what a JSON converter has added.
fn header_text(bytes: &[u8]) -> String {
    match json(bytes).as_ref().map(|value| value.get("payload").unwrap_or(value)) {
        Some(Value::String(text)) => text.clone(),
        Some(number) if number.is_i64() => number.to_string(),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

fn json(bytes: &[u8]) -> Option<Value> {
    serde_json::from_slice(bytes).ok()
}

fn sent_id(record: &Received) -> &[u8] {
    record.header(header::ID).unwrap_or_default().as_bytes()
}

fn id(record: &RawRecord) -> &[u8] {
    or_empty(record.headers.iter().find(|one| one.name == header::ID).and_then(|one| one.value.as_ref()))
}

fn key(record: &RawRecord) -> &[u8] {
    or_empty(record.key.as_ref())
}

fn value(record: &RawRecord) -> &[u8] {
    or_empty(record.value.as_ref())
}

/// [`Received`] also represents a null as empty.
fn or_empty(data: Option<&Data>) -> &[u8] {
    data.map(|data| data.0.as_slice()).unwrap_or_default()
}
