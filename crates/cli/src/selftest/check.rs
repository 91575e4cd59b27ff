//! The results of a self-test, and their output.

use std::process::ExitCode;

use serde_json::json;
use telemetry::output::{line, table, verdict};

pub(super) struct Check {
    name: &'static str,
    /// `Ok` describes what the check found. `Err` describes the problem and how to fix it.
    result: Result<String, String>,
}

impl Check {
    pub(super) fn new(name: &'static str, result: Result<String, String>) -> Self {
        Self { name, result }
    }

    pub(super) fn passed(&self) -> bool {
        self.result.is_ok()
    }

    fn text(&self) -> &str {
        self.result.as_ref().unwrap_or_else(|problem| problem)
    }

    /// Returns the check's title for the printed table. The JSON output uses `name` instead, which must not change
    /// because scripts depend on it.
    fn title(&self) -> &'static str {
        match self.name {
            "three columns are enough" => "a three-column INSERT works",
            "the outbox has a name" => "the outbox has a source name",
            "ids are drawn one by one" => "the id sequence is not cached",
            "what could not be sent is refused" => "invalid rows are rejected",
            "its event can be read" => "the writer's event is well formed",
            "its ids commit in their order" => "the writer commits an aggregate's events in id order",
            _ => self.name,
        }
    }
}

/// Prints the results. The exit code is 0 if all checks have passed, and 1 otherwise.
pub(super) fn report(checks: &[Check], as_json: bool) -> anyhow::Result<ExitCode> {
    let failed = checks.iter().filter(|check| !check.passed()).count();
    if as_json {
        let to_json =
            |check: &Check| json!({ "check": check.name, "holds": check.passed(), "found": check.text() });
        line(serde_json::to_string_pretty(&checks.iter().map(to_json).collect::<Vec<_>>())?);
    } else {
        let mut table = table();
        table.set_content_arrangement(comfy_table::ContentArrangement::Dynamic);
        table.set_header(["", "check", "result"]);
        for check in checks {
            table.add_row([if check.passed() { "✓" } else { "✗" }, check.title(), check.text()]);
        }
        line(table);

        let summary = if failed == 0 { "all checks passed".to_owned() } else { format!("{failed} failed") };
        line(verdict(&format!("selftest: {summary}"), failed == 0));
    }
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
