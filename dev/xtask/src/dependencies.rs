//! Checks the dependencies between the workspace's crates (ARCHITECTURE.md, "Crate dependencies").

use std::collections::BTreeSet;

use cargo_metadata::{DependencyKind, Metadata, Package};

/// Each crate, and the workspace crates that it may depend on. A crate that is not listed may depend on none.
const ALLOWED: &[(&str, &str)] = &[
    ("auth", "credentials settings telemetry"),
    (
        "brew-console",
        "auth brew-outbox database events inbox messaging operations outbox outbox-publisher proto telemetry",
    ),
    ("brew-outbox", "database events inbox messaging outbox relay telemetry"),
    (
        "cli",
        "auth brew-console database events inbox inbox-receiver lab local-dev messaging operations outbox \
         outbox-publisher proto runtime settings telemetry",
    ),
    ("credentials", "telemetry"),
    ("database", "credentials telemetry"),
    ("inbox", "database events telemetry"),
    ("lab", "database events inbox local-dev messaging operations order-service outbox proto telemetry"),
    ("local-dev", "database events inbox messaging operations settings telemetry"),
    ("messaging", "credentials events telemetry"),
    ("operations", "database events inbox messaging outbox proto telemetry"),
    ("outbox", "database events telemetry"),
    ("relay", "database events messaging outbox runtime telemetry"),
    ("runtime", "telemetry"),
    ("shop-service", "auth brew-outbox database events inbox messaging outbox proto runtime telemetry"),
    ("testkit", "database events messaging outbox relay"),
];

/// The crates that work without the coffee shop. Only their tests may use its events.
const PRODUCT: &[&str] =
    &["brew-outbox", "inbox", "inbox-receiver", "messaging", "outbox", "outbox-publisher", "relay"];

pub(crate) fn check(metadata: &Metadata) -> Vec<String> {
    let workspace: BTreeSet<&str> = metadata.packages.iter().map(|package| package.name.as_str()).collect();
    let folder = metadata.workspace_root.join("services");
    let services = metadata.packages.iter().filter(|package| package.manifest_path.starts_with(&folder));
    let services: BTreeSet<&str> = services.map(|package| package.name.as_str()).collect();

    // `brewctl` is exempt, because it only bundles the programs of the other crates.
    metadata
        .packages
        .iter()
        .filter(|package| package.name.as_str() != "brewctl")
        .flat_map(|package| check_package(package, &workspace, &services))
        .collect()
}

fn check_package(package: &Package, workspace: &BTreeSet<&str>, services: &BTreeSet<&str>) -> Vec<String> {
    let name = package.name.as_str();
    let path = package.manifest_path.as_str();
    let folder = package.manifest_path.parent().and_then(|folder| folder.file_name()).unwrap_or_default();
    let mut problems = Vec::new();
    if folder != name {
        problems.push(format!(
            "{path}: the package is `{name}`, but its folder is `{folder}`; give both the same name"
        ));
    }
    if PRODUCT.contains(&name) && enables_shop_events(package) {
        problems.push(format!("{path}: enable the feature `shop` of `events` only in [dev-dependencies]"));
    }

    let allowed = ALLOWED.iter().find(|(from, _)| *from == name).map_or("", |(_, to)| to);
    for dependency in &package.dependencies {
        let to = dependency.name.as_str();
        if to == "rdkafka" && name != "messaging" {
            problems.push(format!("{path}: only `messaging` may depend on {to}"));
        }
        if !workspace.contains(to) || dependency.kind == DependencyKind::Development {
            continue;
        }
        let is_allowed = if services.contains(name) {
            !services.contains(to) && !["cli", "lab", "local-dev", "testkit"].contains(&to)
        } else {
            allowed.split(' ').any(|allowed| allowed == to)
        };
        if !is_allowed {
            problems.push(format!(
                "{path}: `{name}` must not depend on `{to}` (ARCHITECTURE.md, Crate dependencies)"
            ));
        }
    }
    problems
}

fn enables_shop_events(package: &Package) -> bool {
    let in_dependency = package.dependencies.iter().any(|dependency| {
        dependency.name == "events"
            && dependency.kind != DependencyKind::Development
            && dependency.features.iter().any(|feature| feature == "shop")
    });
    let in_feature = package.features.values().flatten().any(|feature| feature.ends_with("/shop"));
    in_dependency || in_feature
}
