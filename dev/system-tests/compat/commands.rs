//! The baseline's command lines and settings files are still accepted.

use std::{collections::BTreeSet, process::Output};

use testkit::run_to_end;

use crate::{RELEASES, binary, fixture, fixture_path, serve_http};

/// Parses a command line without running it. clap reads from left to right, so it reaches the final `--help` only if it
/// accepts everything before it. This works for hidden flags and does not depend on the wording of the help.
async fn parse(line: &str) -> Output {
    let words: Vec<&str> = line.split(' ').chain(["--help"]).collect();
    run_to_end(&binary(words[0]), &words[1..], &[]).await
}

#[tokio::test]
async fn every_baseline_command_and_flag_is_accepted() {
    let files = RELEASES.map(|release| fixture(release, "commands.txt"));
    let lines: BTreeSet<&str> = files.iter().flat_map(|file| file.lines()).collect();
    assert!(!lines.is_empty());
    let mut rejected = Vec::new();
    for line in lines {
        let output = parse(line).await;
        if !output.status.success() {
            rejected.push(format!("{line}\n{}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}

#[tokio::test]
async fn a_final_help_flag_does_not_hide_errors() {
    for line in [
        "brew outbox unknown",
        "brew verify --unknown",
        "brew verify --wait unknown",
        "brew outbox mode unknown",
    ] {
        assert!(!parse(line).await.status.success(), "{line}");
    }
}

/// `healthcheck` loads the settings and then needs nothing but an admin port that answers.
#[tokio::test]
async fn every_baseline_settings_file_loads() {
    let admin = serve_http("ready").await;
    let services =
        ["order-service", "inventory-service", "payment-service", "payment-gateway", "outbox-publisher"];
    for (release, name) in RELEASES.into_iter().flat_map(|release| services.map(|name| (release, name))) {
        let file = fixture_path(release, &format!("settings/{name}.toml"));
        let arguments = ["--config", file.as_str(), "healthcheck"];
        let output = run_to_end(&binary(name), &arguments, &[("BREW__ADMIN__ADDRESS", admin.as_str())]).await;
        assert!(output.status.success(), "{file}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
