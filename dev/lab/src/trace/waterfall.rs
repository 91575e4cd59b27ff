//! Renders a trace as a text waterfall, including the time that events waited in the outbox and in Kafka.

use std::collections::BTreeMap;

use telemetry::output::{printable, verdict};

use super::jaeger::{Span, Trace};

/// The width of a line, in characters. The timeline gets the columns that the text leaves free.
const WIDTH: usize = 100;
const MIN_TIMELINE: usize = 10;
const MAX_TIMELINE: usize = 32;
const MAX_SERVICE: usize = 20;

/// One line of the waterfall.
struct Row {
    service: String,
    indent: String,
    text: String,
    start_us: u64,
    took_us: u64,
    kind: Kind,
}

#[derive(PartialEq)]
enum Kind {
    Span,
    FailedSpan,
    /// The time that an event spent in the outbox or in Kafka.
    Wait,
}

/// The widths of the columns, in characters.
struct Columns {
    service: usize,
    text: usize,
    number: usize,
    timeline: usize,
}

impl Columns {
    fn fit(rows: &[Row], whole_us: u64) -> Self {
        const SEPARATORS: usize = 5;
        let longest_service = rows.iter().map(|row| width(&row.service)).max().unwrap_or(0);
        let longest_text = rows.iter().map(|row| width(&row.indent) + width(&row.text)).max().unwrap_or(0);

        let service = longest_service.clamp("service".len(), MAX_SERVICE);
        let number = ms(whole_us).len().max("took ms".len());
        let free = WIDTH - service - 2 * number - SEPARATORS;
        let text = longest_text.clamp("span".len(), free - MIN_TIMELINE);
        Self { service, text, number, timeline: (free - text).min(MAX_TIMELINE) }
    }
}

/// Returns a header line, and one line for each span and each wait. Successful SQL statements are included only if
/// `statements` is set.
pub(crate) fn lines(trace: &Trace, statements: bool) -> Vec<String> {
    let (begin, end) = range(trace);
    let rows = rows(trace, |span| statements || !span.is_statement() || span.error().is_some());
    let Columns { service, text, number, timeline } = Columns::fit(&rows, end - begin);

    let mut lines = vec![format!(
        "{:<service$}  {:<text$} {:>number$} {:>number$}",
        "service", "span", "at ms", "took ms"
    )];
    for row in rows {
        let padded = format!("{:<text$}", keep_end(&(row.indent + &row.text), text));
        let name = if row.kind == Kind::FailedSpan { verdict(&padded, false) } else { padded };
        let sign = if row.kind == Kind::Wait { '·' } else { '█' };
        lines.push(format!(
            "{:<service$.service$}  {name} {:>number$} {:>number$} {}",
            row.service,
            ms(row.start_us - begin),
            ms(row.took_us),
            bar(row.start_us - begin, row.took_us, end - begin, timeline, sign),
        ));
    }
    lines
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Cuts `text` to `limit` characters. It cuts the start, because a row starts with indentation and ends with its error.
fn keep_end(text: &str, limit: usize) -> String {
    match width(text).saturating_sub(limit) {
        0 => text.to_owned(),
        excess => std::iter::once('…').chain(text.chars().skip(excess + 1)).collect(),
    }
}

/// Returns the earliest start time and the latest end time of the trace's spans, in microseconds.
pub(crate) fn range(trace: &Trace) -> (u64, u64) {
    let begin = trace.spans.iter().map(|span| span.start_us).min().unwrap_or(0);
    (begin, trace.spans.iter().map(Span::end_us).max().unwrap_or(begin))
}

pub(crate) fn ms(us: u64) -> String {
    format!("{}.{}", us / 1000, us % 1000 / 100)
}

fn bar(at: u64, took: u64, whole: u64, columns: usize, sign: char) -> String {
    let scaled = |us: u64| (us as usize * columns).checked_div(whole as usize).unwrap_or(0);
    let begin = scaled(at).min(columns - 1);
    let end = scaled(at + took).clamp(begin + 1, columns);
    std::iter::repeat_n(' ', begin).chain(std::iter::repeat_n(sign, end - begin)).collect()
}

/// Lists the spans depth first, with children sorted by start time. A span whose parent is missing is shown as a root.
fn rows(trace: &Trace, shown: impl Fn(&Span) -> bool) -> Vec<Row> {
    let by_id: BTreeMap<&str, &Span> = trace.spans.iter().map(|span| (span.id.as_str(), span)).collect();
    let parent = |span: &Span| span.parent.as_deref().and_then(|parent| by_id.get(parent)).copied();
    let all_children = trace.children();
    let mut rows = Vec::new();
    // An explicit stack of the spans still to show. Unlike recursion, it cannot overflow on a deep trace.
    let mut next: Vec<(&Span, Vec<bool>)> = trace
        .spans
        .iter()
        .rev()
        .filter(|span| parent(span).is_none())
        .map(|span| (span, Vec::new()))
        .collect();
    while let Some((span, last)) = next.pop() {
        if let Some((text, from)) = wait_before(span, &trace.spans, parent(span)) {
            rows.push(Row {
                service: String::new(),
                indent: indent(&last, true),
                text: text.to_owned(),
                start_us: from,
                took_us: span.start_us - from,
                kind: Kind::Wait,
            });
        }
        rows.push(Row {
            service: printable(&span.service),
            indent: indent(&last, false),
            text: printable(&label(span)),
            start_us: span.start_us,
            took_us: span.took_us,
            kind: if span.error().is_some() { Kind::FailedSpan } else { Kind::Span },
        });

        let children = all_children.get(span.id.as_str()).into_iter().flatten().copied();
        let children: Vec<&Span> = children.filter(|child| shown(child)).collect();
        for (position, child) in children.iter().enumerate().rev() {
            let mut depth = last.clone();
            depth.push(position + 1 == children.len());
            next.push((child, depth));
        }
    }
    rows
}

/// For a span that sends or processes an event, returns where the event waited beforehand (in the outbox or in Kafka)
/// and when that wait began. Returns `None` if there was no such wait.
fn wait_before(span: &Span, all: &[Span], parent: Option<&Span>) -> Option<(&'static str, u64)> {
    let (text, from) = if span.is("send") {
        ("waits in the outbox", parent?.end_us())
    } else if span.is("process") {
        let kafka_position = |span: &Span| {
            let tags = ["messaging.destination.partition.id", "messaging.kafka.offset"];
            tags.map(|tag| span.tags.get(tag).cloned())
        };
        let same = |sent: &&Span| {
            sent.is("send") && sent.event() == span.event() && kafka_position(sent) == kafka_position(span)
        };
        ("waits in Kafka", all.iter().find(same)?.end_us())
    } else {
        return None;
    };
    // Show no wait if the span started before the previous span ended. For example, a consumer can receive a record
    // before the publisher receives its ack.
    (from < span.start_us).then_some((text, from))
}

fn label(span: &Span) -> String {
    let mut text = match (span.text("messaging.operation.name"), span.text("cloudevents.event_type")) {
        (Some(operation), Some(event_type)) => format!("{operation} {event_type}"),
        _ => span.name.clone(),
    };

    if let Some(reason) = span.cancel_reason() {
        text += &format!(" ({reason})");
    }
    if span.is("send") && span.name.ends_with(".dlq") {
        text += " (dead letter)";
    }
    if let Some(number) = span.tags.get("brew.outbox.attempt").and_then(serde_json::Value::as_i64)
        && number > 1
    {
        text += &format!(" (attempt {number})");
    }
    if span.tags.get("brew.message.duplicate").and_then(serde_json::Value::as_bool) == Some(true) {
        text += " (duplicate: no effect)";
    }
    if let Some(error) = span.error() {
        text += &format!(" ✗ {error}");
    }
    text
}

/// Returns the tree-drawing characters that precede a row's text. `last` has one entry per tree level. An entry is true
/// if the span at that level is its parent's last child. A row that shows a wait gets a vertical line instead of a
/// branch, because the branch belongs to the span in the next row.
fn indent(last: &[bool], is_wait: bool) -> String {
    let Some((own, above)) = last.split_last() else { return String::new() };
    let mut text: String = above.iter().map(|last| if *last { "  " } else { "│ " }).collect();
    text += match (is_wait, own) {
        (true, _) => "│ ",
        (false, true) => "└ ",
        (false, false) => "├ ",
    };
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(id: &str, parent: &str, name: &str, start_us: u64, took_us: u64) -> Span {
        let operation = name.split(' ').next().unwrap_or_default();
        Span {
            id: id.to_owned(),
            parent: (!parent.is_empty()).then(|| parent.to_owned()),
            service: "shop".to_owned(),
            name: name.to_owned(),
            start_us,
            took_us,
            tags: [("messaging.operation.name".to_owned(), operation.into())].into(),
        }
    }

    /// An event waits in the outbox and then in Kafka. The waterfall also labels failed spans and duplicates.
    #[test]
    fn waterfall_shows_each_span_and_the_wait_before_it() {
        let mut again = span("5", "2", "process orders", 7_500, 500);
        again.tags.insert("brew.message.duplicate".to_owned(), true.into());
        let mut failed = span("4", "2", "process orders", 6_000, 1_000);
        failed.tags.insert("error.type".to_owned(), "deadlock".into());
        let mut statement = span("6", "1", "INSERT orders", 100, 100);
        statement.tags.insert("db.system.name".to_owned(), "postgresql".into());
        let spans = vec![
            span("1", "", "PlaceOrder", 0, 2_000),
            statement,
            span("2", "1", "create orders", 1_000, 1_000),
            span("3", "2", "send orders", 4_000, 1_000),
            failed,
            again,
        ];
        let trace = Trace { id: "a".to_owned(), spans };
        let expected = "\
service  span                                        at ms took ms
shop     PlaceOrder                                    0.0     2.0 ████████
shop     └ create orders                               1.0     1.0     ████
           │ waits in the outbox                       2.0     2.0         ········
shop       ├ send orders                               4.0     1.0                 ████
           │ waits in Kafka                            5.0     1.0                     ····
shop       ├ process orders ✗ deadlock                 6.0     1.0                         ████
           │ waits in Kafka                            5.0     2.5                     ··········
shop       └ process orders (duplicate: no effect)     7.5     0.5                               ██";
        let rendered = lines(&trace, false);
        let rendered: Vec<&str> = rendered.iter().map(|line| line.trim_end()).collect();
        assert_eq!(rendered.join("\n"), expected, "{}", rendered.join("\n"));
        assert!(lines(&trace, true).iter().any(|line| line.contains("├ INSERT orders")));
    }

    #[test]
    fn deep_trace_fits_the_width_and_keeps_event_types_and_failed_statements() {
        let step = |depth: u64| span(&depth.to_string(), &(depth - 1).to_string(), "create orders", depth, 1);
        let mut spans: Vec<Span> = (1..=40).map(step).collect();
        spans[0].service = "\x1b[2J".repeat(30);
        spans[39].tags.insert("cloudevents.event_type".to_owned(), "order.cancelled".into());
        spans[39].tags.insert("brew.order.cancel_reason".to_owned(), "out_of_stock".into());
        let mut statement = span("41", "40", "INSERT outbox", 86_400_000_000, 1);
        statement.tags.insert("db.system.name".to_owned(), "postgresql".into());
        statement.tags.insert("error.type".to_owned(), "P0001".into());
        spans.push(statement);

        let rendered = lines(&Trace { id: "a".to_owned(), spans }, false);

        // On a terminal, the failed statement's line also has colour codes.
        assert!(
            rendered[..41].iter().all(|line| width(line) <= WIDTH && !line.contains('\x1b')),
            "{rendered:#?}"
        );
        assert!(rendered[40].contains("create order.cancelled (out_of_stock)"), "{rendered:#?}");
        assert!(rendered[41].contains("INSERT outbox ✗ P0001"), "{rendered:#?}");
    }
}
