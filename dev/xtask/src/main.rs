//! `cargo xtask tidy` checks the project's conventions. Each problem that it prints names a file and the fix.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a tool for a terminal")]

mod dependencies;
mod features;
mod files;
mod shell_blocks;
mod unit_tests;

use std::process::ExitCode;

use anyhow::Context;
use cargo_metadata::MetadataCommand;

fn main() -> anyhow::Result<ExitCode> {
    if std::env::args().nth(1).as_deref() != Some("tidy") {
        eprintln!("usage: cargo xtask tidy");
        return Ok(ExitCode::from(2));
    }
    let metadata = MetadataCommand::new().no_deps().exec().context("read the workspace")?;
    let mut problems = dependencies::check(&metadata);
    problems.extend(files::check(metadata.workspace_root.as_std_path())?);
    problems.extend(features::check()?);
    problems.extend(unit_tests::check(&metadata)?);
    problems.extend(shell_blocks::check(metadata.workspace_root.as_std_path())?);
    for problem in &problems {
        println!("{problem}");
    }
    if problems.is_empty() {
        println!("tidy: {} packages are in order", metadata.packages.len());
        return Ok(ExitCode::SUCCESS);
    }
    println!("tidy: {} problem(s)", problems.len());
    Ok(ExitCode::FAILURE)
}
