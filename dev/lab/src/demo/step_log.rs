//! Records the demo's steps, and prints their results.

use std::{process::ExitCode, time::Instant};

use comfy_table::ContentArrangement;
use telemetry::output::{line, note, table, verdict};

const MAX_COLUMNS: u16 = 100;

struct Step {
    action: String,
    result: String,
    proves: &'static str,
    passed: bool,
}

/// The steps that have run so far.
#[derive(Default)]
pub(super) struct StepLog(Vec<Step>);

impl StepLog {
    /// Records and prints a step. The step passes if `actual` equals `expected`.
    pub(super) fn check<T: PartialEq + std::fmt::Display>(
        &mut self,
        action: impl Into<String>,
        actual: T,
        expected: &T,
        proves: &'static str,
    ) {
        let (action, passed) = (action.into(), actual == *expected);
        let result = if passed { actual.to_string() } else { format!("{actual}, expected {expected}") };
        note(format_args!("  {action}: {result}"));
        self.0.push(Step { action, result, proves, passed });
    }
}

/// Prints the demo's verdict and returns its exit code. The verdict is PASS if every step passed, and FAIL otherwise.
/// `meaning` is printed after PASS, and says what the demo has proved.
pub(super) fn conclude(log: &StepLog, meaning: &str, began: Instant) -> ExitCode {
    let passed = log.0.iter().all(|step| step.passed);
    let text =
        if passed { format!("PASS: {meaning}") } else { "FAIL: see the steps marked with ✗".to_owned() };
    line(format_args!("{}  ({:.1} s)", verdict(&text, passed), began.elapsed().as_secs_f32()));
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub(super) fn show(log: &StepLog, setting: &[String]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(table.width().unwrap_or(MAX_COLUMNS).min(MAX_COLUMNS));
    table.set_header(["", "step", "result", "what it proves"]);
    for step in &log.0 {
        table.add_row([if step.passed { "✓" } else { "✗" }, &step.action, &step.result, step.proves]);
    }
    line("");
    setting.iter().for_each(line);
    line(table);
}
