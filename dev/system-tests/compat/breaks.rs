//! Lists what the baseline's user docs show, and this version deliberately breaks. See `dev/compat/README.md`.

/// Each entry names the subject of one item in the changelog.
/// The checks skip a command line or a JSON field that equals an entry.
const BREAKS: &[&str] = &[
    "outbox_0033",
    "brewctl migrate --adopt",
    "brewctl migrate",
    "Consumer::new",
    "inbox_offsets",
    "Consumer::drain",
    "processed_outbox_ids",
    "inbox_prune",
    "--out-of-order",
    "--even-if-pruned",
    "--published-since",
    "outbox-cause",
    "ConsumerHasGap",
    "brewctl outbox republish",
    "outbox-publisher",
    "kafka.topic_partitions",
    "record sent to the dead-letter topic",
    "Failure::retry(why)",
    "/api/v1/failures",
    "postgres-ca",
    "order.created",
    "PlaceOrder",
    "BREW_INBOX_URL",
    "--json",
    "brewctl inbox export",
];

/// The entries of `BREAKS` that are removed commands. The checks also skip their lines with flags.
const REMOVED_COMMANDS: &[&str] = &["brewctl inbox export"];

/// `subject` is a line of `commands.txt`, or has the form `COMMAND --json PATH`.
pub(crate) fn is_listed(subject: &str) -> bool {
    // The fixtures call `brewctl` by its other name, or leave the name out.
    let subject = subject.strip_prefix("brew ").unwrap_or(subject);
    let (command, _flags) = subject.split_once(" --").unwrap_or((subject, ""));
    let names = |entry: &&str, line| entry.strip_prefix("brewctl ").unwrap_or(entry) == line;
    BREAKS.iter().any(|entry| names(entry, subject))
        || REMOVED_COMMANDS.iter().any(|entry| names(entry, command))
}

/// Returns the text under a heading, up to the next heading of its level.
fn section<'a>(markdown: &'a str, level: &str, title: &str) -> &'a str {
    let (_, text) = markdown.split_once(&format!("\n{level} {title}\n")).unwrap_or_default();
    text.split_once(&format!("\n{level} ")).map_or(text, |(section, _)| section)
}

#[test]
fn changelog_has_an_upgrade_step_for_exactly_the_listed_breaks() {
    let release = section(include_str!("../../../CHANGELOG.md"), "##", env!("CARGO_PKG_VERSION"));

    let mut subjects = Vec::new();
    for item in section(release, "###", "Breaking changes").split("\n- ").skip(1) {
        assert!(item.contains("**Upgrade:** "), "no upgrade step in: {item}");
        subjects.push(item.split('`').nth(1).unwrap_or(item));
    }
    assert_eq!(subjects, BREAKS, "the first code span of each item, and the list in breaks.rs");
}
