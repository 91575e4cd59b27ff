//! Generates docs/operations/reference.md from the help of the programs.

use std::{os::unix::process::CommandExt, path::Path};

use crate::harness::BREW;

/// An option is listed only once if at least this many commands of its program have it.
const SHARED_BY: usize = 3;

/// The short help of one command.
struct Help {
    name: String,
    about: String,
    usage: String,
    subcommands: Vec<String>,
    /// The arguments and the options.
    options: Vec<HelpEntry>,
}

#[derive(PartialEq)]
struct HelpEntry {
    syntax: String,
    text: String,
}

impl HelpEntry {
    fn flag(&self) -> &str {
        self.syntax.split(' ').next().unwrap()
    }
}

impl Help {
    fn read(binary: &Path, name: &str) -> Self {
        let words: Vec<&str> = name.split(' ').collect();
        let mut command = std::process::Command::new(binary);
        // The help would show the values of environment variables.
        let output = command.arg0(words[0]).args(&words[1..]).arg("-h").env_clear().output().unwrap();
        assert!(output.status.success(), "{name}");
        let help = String::from_utf8(output.stdout).unwrap();

        let section =
            |title: &str| help.split("\n\n").find_map(|part| part.strip_prefix(title)).unwrap_or_default();
        let entries = |title| {
            // A long option has its text on the next line.
            let lines = section(title).replace("\n          ", "  ");
            let entries = lines.lines().filter_map(|line| line.trim().split_once("  "));
            Vec::from_iter(
                entries.map(|(syntax, text)| HelpEntry { syntax: syntax.into(), text: text.trim().into() }),
            )
        };
        let is_standard =
            |entry: &HelpEntry| ["help", "-h, --help", "-V, --version"].contains(&&*entry.syntax);
        let subcommands = entries("Commands:").into_iter().filter(|entry| !is_standard(entry));
        let options = entries("Arguments:").into_iter().chain(entries("Options:"));
        Self {
            name: name.to_owned(),
            about: help.lines().next().unwrap().to_owned(),
            usage: section("Usage: ").to_owned(),
            subcommands: subcommands.map(|entry| format!("{name} {}", entry.syntax)).collect(),
            options: options.filter(|entry| !is_standard(entry)).collect(),
        }
    }

    /// Includes all subcommands, except the demo's.
    fn read_all(binary: &Path, name: &str) -> Vec<Self> {
        let help = Self::read(binary, name);
        let below = Vec::from_iter(help.subcommands.iter().flat_map(|name| Self::read_all(binary, name)));
        std::iter::once(help).chain(below).collect()
    }
}

fn aligned(entries: &[&HelpEntry]) -> String {
    let width = entries.iter().map(|entry| entry.syntax.len()).max().unwrap_or_default();
    entries.iter().map(|entry| format!("  {:width$}  {}\n", entry.syntax, entry.text)).collect()
}

fn describe(binary: &Path, program: &str) -> String {
    let commands = Help::read_all(binary, program);
    let all_options = || commands.iter().flat_map(|command| &command.options);
    let mut shared: Vec<&HelpEntry> = Vec::new();
    for option in all_options().filter(|option| option.syntax.starts_with("--")) {
        let is_common = all_options().filter(|other| *other == option).count() >= SHARED_BY;
        // A command names a shared option only by its flag, which must therefore have one meaning.
        if is_common && shared.iter().all(|known| known.flag() != option.flag()) {
            shared.push(option);
        }
    }

    let mut page = String::new();
    for Help { name, about, usage, options, .. } in &commands {
        let (common, own): (Vec<_>, Vec<_>) = options.iter().partition(|option| shared.contains(option));
        let level = if name == program { "##" } else { "###" };
        page += &format!("\n{level} {name}\n\n{}.\n", about.trim_end_matches('.'));
        if !options.is_empty() {
            let flags = Vec::from_iter(common.iter().map(|option| format!("[{}]", option.flag())));
            let rest = if own.iter().any(|option| option.syntax.starts_with('-')) { "[OPTIONS]" } else { "" };
            let usage = usage.replace("[OPTIONS]", format!("{} {rest}", flags.join(" ")).trim());
            page += &format!("\n```text\n{}\n{}```\n", usage.trim(), aligned(&own));
        }
        if name == program && !shared.is_empty() {
            page += &format!(
                "\nSeveral commands of `{program}` share these options:\n\n```text\n{}```\n",
                aligned(&shared)
            );
        }
    }
    page
}

#[test]
fn command_reference_matches_the_help_of_the_programs() {
    let mut page =
        "# Command reference\n\nThis page is generated from each command's `-h`. `--help` prints more \
                    detail, and [Commands](commands.md) has examples.\n"
            .to_owned();
    page += &describe(&Path::new(BREW).with_file_name("outbox-publisher"), "outbox-publisher");
    page += &describe(&Path::new(BREW).with_file_name("inbox-receiver"), "inbox-receiver");
    page += &describe(Path::new(BREW), "brewctl");
    assert!(page.contains("### brewctl outbox status") && !page.contains("### brewctl order"));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/reference.md");
    if std::env::var_os("BREW_UPDATE_EXPECTED").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == page, "run this test with BREW_UPDATE_EXPECTED=1");
}
