//! The current binaries must still accept the command lines and settings files of the baseline.

use std::process::Output;

use testkit::run_to_end;

use crate::{BASELINE, binary, breaks, fixture, fixture_path, serve_http};

/// Appends `--help` to a command line and runs it. This checks that the line parses, without executing the command.
/// clap reads from left to right, so it reaches the final `--help` only if it accepts everything before it. This method
/// works for hidden flags and does not depend on the wording of the help.
async fn parse(line: &str) -> Output {
    let words: Vec<&str> = line.split(' ').chain(["--help"]).collect();
    run_to_end(&binary(words[0]), &words[1..], &[]).await
}

#[tokio::test]
async fn current_binaries_accept_every_command_and_flag_of_the_baseline() {
    let file = fixture(BASELINE, "commands.txt");
    let lines: Vec<&str> = file.lines().filter(|line| !breaks::is_listed(line)).collect();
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
async fn brewctl_rejects_an_invalid_command_line_even_if_it_ends_with_the_help_flag() {
    for line in [
        "brew outbox unknown",
        "brew verify --unknown",
        "brew verify --wait unknown",
        "brew outbox mode unknown",
    ] {
        assert!(!parse(line).await.status.success(), "{line}");
    }
}

/// The test runs `healthcheck`, because that command loads the settings but needs neither Postgres nor Kafka. A stub
/// HTTP server stands in for the service's admin port.
#[tokio::test]
async fn current_binaries_load_every_settings_file_of_the_baseline() {
    let admin = serve_http("ready").await;
    for entry in std::fs::read_dir(fixture_path(BASELINE, "settings")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let file = path.to_str().unwrap();
        let arguments = ["--config", file, "healthcheck"];
        let output = run_to_end(&binary(name), &arguments, &[("BREW__ADMIN__ADDRESS", admin.as_str())]).await;
        assert!(output.status.success(), "{file}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
