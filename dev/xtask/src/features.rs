//! Checks that the package `brewctl` enables every feature that the whole workspace's tests do. `make test T=name`
//! relies on that to build one package's tests without compiling their dependencies again.

use std::{collections::BTreeSet, process::Command};

use anyhow::{Context, ensure};

pub(crate) fn check() -> anyhow::Result<Vec<String>> {
    let needed = crates_with_features("--workspace")?;
    let enabled = crates_with_features("--package=brewctl")?;

    // A workspace package without features, such as an added service, is always compiled in the same way.
    let is_plain_member = |line: &str| line.contains(" (/") && line.ends_with(')');
    let missing = needed.difference(&enabled).filter(|line| !line.is_empty() && !is_plain_member(line));
    Ok(missing.map(|line| format!("install/Cargo.toml: add a dev-dependency that enables {line}")).collect())
}

fn crates_with_features(selection: &str) -> anyhow::Result<BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", selection, "--edges=normal,build,dev", "--prefix=none", "--format={p} {f}"])
        .output()
        .context("run cargo tree")?;
    ensure!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout)?;
    Ok(tree.lines().map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect())
}
