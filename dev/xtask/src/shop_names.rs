//! Checks that the general-purpose outbox crates do not use the example coffee shop's types. `compat.rs` and tests are
//! exempt.

const PRODUCT_CRATES: [&str; 5] = ["brew-outbox", "inbox", "messaging", "outbox", "relay"];

/// The names that `PRODUCT_CRATES` may import from `events`. The check lists the allowed names instead of the shop's
/// names, so that it also catches a glob import, and any shop type that is added later.
const GENERIC_NAMES: &str = "DecodeError Envelope EventId KafkaError NOT_AUTHORIZED OutboxId PROGRESS_PARTITIONS \
                             Place PlaceError RawRecord THROTTLED dead_letter header internal is_name progress \
                             self topic";

/// Rust paths that refer to the shop's types and topics but do not start with `events::`.
const INDIRECT_NAMES: [&str; 5] =
    ["NewEvent::of", "topic::ALL", "topic::INVENTORY", "topic::ORDERS", "topic::PAYMENTS"];

/// Returns one problem for each use of a shop type or topic in the Rust file at `path`.
pub(crate) fn check(path: &str, text: &str) -> Vec<String> {
    let is_product = PRODUCT_CRATES.iter().any(|name| path.starts_with(&format!("crates/{name}/src/")));
    if !is_product || path.ends_with("/compat.rs") || path.ends_with("/tests.rs") {
        return Vec::new();
    }
    let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let is_checked =
        |line: &&str| !line.trim_start().starts_with("//") && !line.starts_with("pub use compat::");
    let code = before_tests.lines().filter(is_checked).collect::<Vec<_>>().join("\n");

    let imported = code.split("events::").skip(1).flat_map(names_in_path);
    let indirect = paths(&code).flat_map(|path| {
        INDIRECT_NAMES.into_iter().filter(move |name| format!("::{path}::").contains(&format!("::{name}::")))
    });
    // `messaging::Delivery` counts as a shop type, because it holds a shop event. Match it by its path, because the
    // relay has an unrelated type of the same name.
    let messaging = if path.starts_with("crates/messaging/") { "crate::" } else { "messaging::" };
    let deliveries = code.split(messaging).skip(1).flat_map(names_in_path).filter(|name| *name == "Delivery");
    imported
        .filter(|name| !GENERIC_NAMES.split(' ').any(|generic| generic == *name))
        .chain(indirect)
        .chain(deliveries)
        .map(|name| format!("{path}: `{name}` belongs to the shop; only `compat.rs` and tests may use it"))
        .collect()
}

/// Returns the names in the path or `use` tree at the start of `code`. It leaves out the constants in the `header`
/// module, because none of them is specific to the shop.
fn names_in_path(code: &str) -> impl Iterator<Item = &str> {
    let first = paths(code).next().unwrap_or_default();
    let is_tree = code[first.len()..].starts_with('{');
    let tree = if is_tree { code.split(';').next().unwrap_or_default() } else { first };
    paths(tree).flat_map(|path| {
        // Check only a path's first segment, such as `Envelope` in `Envelope::from_headers`. For `topic::`, check the
        // second segment too, because that module has both generic helpers and the shop's topic names.
        let segments = path.split("::").filter(|segment| !segment.is_empty());
        segments.take(if path.starts_with("topic::") { 2 } else { 1 })
    })
}

fn paths(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && !"_:*".contains(c))
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn tidy_command_reports_shop_types_in_the_general_purpose_outbox_crates() {
        for code in [
            "use events::Event;",
            "use events::{\n    Envelope,\n    OrderId,\n};",
            "use events::*;",
            "use events::topic::{self, ORDERS};",
            "let sku = events::shop::Sku(name);",
            "use events::topic;\nconst TOPIC: &str = topic::PAYMENTS;",
            "let delivery = messaging::Delivery::decode(record);",
        ] {
            assert_eq!(check("crates/relay/src/driver.rs", code).len(), 1, "{code}");
            for exempt in
                ["crates/relay/src/compat.rs", "crates/relay/tests/it/main.rs", "crates/cli/src/lib.rs"]
            {
                assert!(check(exempt, code).is_empty(), "{exempt}: {code}");
            }
        }
    }

    #[test]
    fn tidy_command_accepts_shop_types_in_the_comments_and_unit_tests_of_an_outbox_crate() {
        let code = "use events::{Envelope, header, topic::{self, PROGRESS_PARTITIONS}};
                    // events::OrderId
                    let name = events::header::TOMBSTONE;
                    events::Envelope::from_headers(DeliveryResult);\n#[cfg(test)]\nmod tests { use events::Sku; }";
        assert_eq!(check("crates/outbox/src/lib.rs", code), [""; 0]);
    }
}
