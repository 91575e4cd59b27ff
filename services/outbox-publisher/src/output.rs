//! Prints a command's results and progress.

use std::{fmt::Display, io::Write};

use telemetry::escape_controls;

/// Prints a line and ignores write errors, so that a closed pipe does not stop the publisher.
pub fn print_line(text: impl Display) {
    let _ignored = writeln!(std::io::stdout().lock(), "{}", escape_controls(&text.to_string()));
}

/// Prints a line to standard error, so that it does not mix with the results.
pub fn print_progress(text: impl Display) {
    let _ignored = writeln!(std::io::stderr().lock(), "{}", escape_controls(&text.to_string()));
}
