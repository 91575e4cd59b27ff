//! The help text, shell completions and hints of `brewctl`.

use std::{os::unix::process::CommandExt, path::Path};

use tokio::process::Command;

use crate::harness::BREW;

#[tokio::test]
async fn brewctl_lab_suggests_the_make_up_command_if_no_servers_have_been_started() {
    let nowhere = std::env::temp_dir().join(format!("brew-lab-none-{}", std::process::id()));
    let output =
        Command::new(BREW).args(["lab", "db-count"]).env("BREW_STATE", nowhere).output().await.unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8(output.stderr).unwrap().contains("make up"));
}

#[tokio::test]
async fn bash_completions_include_the_brewctl_subcommands() {
    let output = Command::new(BREW).args(["completions", "bash"]).output().await.unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(["dual-write", "end-offsets", "storm"].iter().all(|command| stdout.contains(command)));
}

#[tokio::test]
async fn help_lists_the_fast_and_jaeger_flags_only_for_commands_that_start_servers() {
    let cases = [("local up", true), ("local run", true), ("outbox status", false), ("dlq list", false)];
    for (command, listed) in cases {
        // Every command must accept both flags, even if its help hides them. Success proves this, because an unknown
        // flag before `--help` is an error.
        let arguments = command.split(' ').chain(["--fast", "--jaeger", "--help"]);
        let output = Command::new(BREW).args(arguments).output().await.unwrap();
        assert!(output.status.success(), "{command}");
        let help = String::from_utf8(output.stdout).unwrap();
        assert_eq!((help.contains("--fast"), help.contains("--jaeger")), (listed, listed), "{help}");
    }
}

/// Appends the short help of the command `words` to `page`, and then that of its subcommands, except the demo's.
fn describe(binary: &Path, words: &[&str], page: &mut String) {
    let mut command = std::process::Command::new(binary);
    // The help would show the values of environment variables.
    let output = command.arg0(words[0]).args(&words[1..]).arg("-h").env_clear().output().unwrap();
    assert!(output.status.success(), "{words:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let level = if words.len() == 1 { "##" } else { "###" };
    *page += &format!("\n{level} {}\n\n```text\n{}\n```\n", words.join(" "), help.trim_end());
    let entries = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    for name in entries.map_while(|line| line.split_whitespace().next()).filter(|name| *name != "help") {
        describe(binary, &[words, &[name]].concat(), page);
    }
}

#[test]
fn command_reference_matches_the_help_of_the_programs() {
    let mut page =
        "# Command reference\n\nThis page is generated from each command's `-h`. `--help` prints more \
                    detail, and [Commands](commands.md) has examples.\n"
            .to_owned();
    describe(&Path::new(BREW).with_file_name("outbox-publisher"), &["outbox-publisher"], &mut page);
    describe(&Path::new(BREW).with_file_name("inbox-receiver"), &["inbox-receiver"], &mut page);
    describe(Path::new(BREW), &["brewctl"], &mut page);
    assert!(page.contains("### brewctl outbox status") && !page.contains("### brewctl order"));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/reference.md");
    if std::env::var_os("BREW_UPDATE_EXPECTED").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == page, "run this test with BREW_UPDATE_EXPECTED=1");
}
