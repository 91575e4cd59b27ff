//! Prints command results to standard output.

use std::{fmt::Display, io::Write};

/// Prints a line and ignores write errors, so that a closed pipe does not stop the publisher.
pub(crate) fn print_line(text: impl Display) {
    let _ignored = writeln!(std::io::stdout().lock(), "{text}");
}
