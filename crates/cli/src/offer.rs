//! Offers the command that repairs what a reading command has shown.

use telemetry::output::{note, printable};

/// `purpose` completes the words "To ...", and says what the command gives up. The command ends the line, so that it
/// can be copied. Standard output is for scripts, and stays as it is.
pub(crate) fn offer(purpose: &str, command: &str) {
    note(printable(&format!("To {purpose}, run: {command}")));
}
