//! The text and the exit code with which `brewctl verify`, the demos and the load tests report their findings.

use std::process::ExitCode;

use comfy_table::{ColumnConstraint, ContentArrangement};
use telemetry::output::{table, verdict};

use super::invariants::{Finding, Verdict};

/// Returns 0 if all invariants hold, 1 if any is broken, and 2 if none is broken but some could not be checked.
pub fn exit_code(findings: &[Finding]) -> ExitCode {
    let any = |verdict| findings.iter().any(|finding| finding.verdict() == verdict);
    match (any(Verdict::Broken), any(Verdict::Unknown)) {
        (true, _) => ExitCode::FAILURE,
        (false, true) => ExitCode::from(2),
        (false, false) => ExitCode::SUCCESS,
    }
}

/// Returns a table of the invariants and a summary line.
pub fn summary(findings: &[Finding]) -> String {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["", "invariant", "checked", "violations (first 10)"]);
    for finding in findings {
        let mark = match finding.verdict() {
            Verdict::Holds => "✓",
            Verdict::Broken => "✗",
            Verdict::Unknown => "?",
        };
        let examples = finding.broken.iter().take(10).cloned().collect::<Vec<_>>().join("\n");
        table.add_row([mark, finding.title(), &finding.looked_at.to_string(), &examples]);
    }

    // The empty column would make the table wider than 100 characters.
    if findings.iter().all(|finding| finding.broken.is_empty())
        && let Some(violations) = table.column_iter_mut().last()
    {
        violations.set_constraint(ColumnConstraint::Hidden);
    }

    let count = |verdict| findings.iter().filter(|finding| finding.verdict() == verdict).count();
    let text = match (count(Verdict::Broken), count(Verdict::Unknown)) {
        (0, 0) => "verify: all hold".to_owned(),
        (0, unknown) => format!("verify: {unknown} unknown (no data to check)"),
        (broken, _) => format!("verify: {broken} broken"),
    };
    format!("{table}\n{}", verdict(&text, findings.iter().all(Finding::holds)))
}
