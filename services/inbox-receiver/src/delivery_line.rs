//! The output of `--print-deliveries`.

use std::io::Write;

use crate::{
    event::{Event, envelope},
    protocol::single::Attributes,
    rules::{
        Request,
        retry::{Answer, Outcome},
    },
    settings::Settings,
};

/// Ignores write errors, so that a closed pipe does not stop the receiver.
pub(crate) fn print(settings: &'static Settings, request: &Request, answer: &Answer) {
    let subject = match &request.tickets[..] {
        [only] => describe(&only.event, &settings.id_header),
        all => format!("a batch of {} events", all.len()),
    };
    let is_parked =
        request.tickets.len() == 1 && matches!(answer.outcome, Outcome::Rejected | Outcome::TooLarge);
    let advice = match is_parked {
        true => format!("; parked until `brewctl inbox redrive --all --of {}`", settings.consumer),
        false => String::new(),
    };
    let line = format!(
        "{} <- {subject}: {} ({} ms){advice}",
        settings.consumer,
        answer.reason.text().trim_end_matches([':', ' ']),
        answer.took.as_millis()
    );

    let _closed = writeln!(std::io::stdout().lock(), "{}", one_line(&line));
}

fn describe(event: &Event, id_header: &'static str) -> String {
    let envelope = envelope(&event.record, id_header);
    let kind = envelope.map_or("unknown", |envelope| Attributes::of(&event.record, &envelope).kind);
    format!("{} {} {kind}", event.record.topic, event.key.as_deref().unwrap_or("-"))
}

/// A key or an answer must not send escape sequences to the terminal.
fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_control() || c.is_whitespace()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}
