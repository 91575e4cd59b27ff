//! The kinds of findings. Scripts read their names in the output of `brewctl status --json`.

use serde::Serialize;
use utoipa::ToSchema;

/// The condition that a finding reports. Each kind needs a case in dev/system-tests/advice, which follows its advice.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "docs/operations/runbook.md describes the kinds")]
pub enum Kind {
    NotChecked,

    Unreachable,
    BrokenBridge,
    StoppedStream,
    OutboxGap,
    SchemaDrift,
    ForeignCluster,
    UnfinishedRepartition,
    OutboxPaused,
    NoPublisher,
    OutboxBehind,
    OverdueTimers,
    FailedRows,
    OverduePartitions,
    RetainedWal,
    FullNotifyQueue,
    PublisherUnknown,
    MissingFromKafka,
    StoppedTopic,
    UncheckedTopic,
    UnusedPartitions,

    UnfinishedChange,
    NotConsuming,
    UnreadTopic,
    ConsumerBehind,
    MissingEvents,
    ConsumerGap,
    ConsumerPaused,
    ParkedEvents,
    RetryingEvents,
    OldWaitingEvents,
    UnprunedInbox,
    UncheckedConsumer,
    NotWatched,
    LagUnknown,
    NewDeadLetters,
    DeadLetters,

    StalledPipeline,
    StuckOrder,
    StuckCall,
    RestoreCheck,
    RestoredDatabase,
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use regex::Regex;
    use utoipa::PartialSchema;

    use super::*;

    fn kinds() -> BTreeSet<String> {
        serde_json::from_value(serde_json::json!(Kind::schema())["enum"].take()).unwrap()
    }

    fn read(path: &str) -> String {
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).unwrap()
    }

    fn matches(pattern: &str, text: &str) -> BTreeSet<String> {
        Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
    }

    #[test]
    fn each_kind_has_a_case_that_follows_its_advice() {
        let files = ["outboxes", "layouts", "consumers", "shop"];
        let cases = files.map(|name| read(&format!("dev/system-tests/advice/test_{name}.py"))).concat();

        assert_eq!(matches(r#"\.follow(?:_on_page)?\(\s*"([a-z-]+)""#, &cases), kinds());
    }

    #[test]
    fn runbook_pairs_each_alert_with_its_findings_or_with_a_reason() {
        let runbook = read("docs/operations/runbook.md");
        let alerts = matches(r"- alert: (\w+)", &read("deploy/prometheus/alerts.yml"));
        let rows = matches(r"(?m)^(\| \[[A-Z]\w+\]\(.*)$", &runbook);

        let mut paired = BTreeSet::new();
        for row in &rows {
            let findings = matches(r"`([a-z-]+)`", row);
            assert!(findings.is_subset(&kinds()), "{row}");
            assert!(!findings.is_empty() || row.contains("| Only Prometheus "), "{row}");
            paired.extend(matches(r"\[(\w+)\]", row));
        }
        assert_eq!(paired, alerts);
    }
}
