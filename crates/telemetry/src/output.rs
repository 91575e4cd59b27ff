//! Prints results to standard output, and everything else to standard error.

use std::{
    fmt::Display,
    io::{IsTerminal, Write},
};

use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};

use crate::escape_controls;

const GREEN: &str = "\u{1b}[32m";
const RED: &str = "\u{1b}[31m";
const PLAIN: &str = "\u{1b}[0m";

/// Prints one line of the result to standard output. A closed pipe, as in `brewctl ... | head`, is ignored.
pub fn line(text: impl Display) {
    let _closed = writeln!(std::io::stdout().lock(), "{}", for_terminal(text));
}

/// Prints a progress message, warning or error to standard error.
pub fn note(text: impl Display) {
    let _closed = writeln!(std::io::stderr().lock(), "{}", for_terminal(text));
}

/// Escapes the control characters, apart from the colours of [`verdict`].
fn for_terminal(text: impl Display) -> String {
    let text = text.to_string();
    let colours = [GREEN, RED, PLAIN].into_iter().filter(|colour| text.contains(colour) && has_colours());
    colours.fold(escape_controls(&text), |escaped, colour| escaped.replace(&escape_controls(colour), colour))
}

fn has_colours() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

/// Creates an empty table in the style that all commands use.
pub fn table() -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table
}

/// Right-aligns every column except the first.
pub fn align_numbers(table: &mut Table) {
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
}

/// Colours `text` green if `good` is true, and red otherwise. Adds no colour if standard output is not a terminal or
/// `NO_COLOR` is set.
pub fn verdict(text: &str, good: bool) -> String {
    if has_colours() { format!("{}{text}{PLAIN}", if good { GREEN } else { RED }) } else { text.to_owned() }
}

/// Replaces control characters with spaces, so that text from a database or Kafka cannot send escape sequences to the
/// terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Prints a labelled value on one line of standard output. Control characters in the value are replaced with spaces, so
/// it is safe to pass text from a database or Kafka.
pub fn field(name: &str, value: &str) {
    line(format_args!("{name:<12} {}", printable(value)));
}
