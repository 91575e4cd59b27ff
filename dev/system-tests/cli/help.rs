//! The help text, shell completions and hints of `brewctl`.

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

#[tokio::test]
async fn help_names_the_right_program_and_the_shops_default_topics() {
    let help = async |command| {
        String::from_utf8(Command::new(BREW).args([command, "--help"]).output().await.unwrap().stdout)
            .unwrap()
    };

    for (command, option) in [("migrate", "--app-role"), ("doctor", "--topic")] {
        let help = help(command).await;
        assert!(help.contains(&format!("Usage: brew {command}")), "{help}");
        assert!(help.contains("--url <URL>") && help.contains(option), "{help}");
    }
    assert!(help("end-offsets").await.lines().next().unwrap().contains("coffee-shop demo"));
}
