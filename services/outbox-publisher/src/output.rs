//! Results on standard output.

use std::{fmt::Display, io::Write};

/// Prints a line. A reader that has gone away is no error.
pub(crate) fn say(text: impl Display) {
    let _gone = writeln!(std::io::stdout().lock(), "{text}");
}
