//! Every field that the baseline printed with `--json` must still exist and have the same type. New fields are
//! allowed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::{BASELINE, Brew, breaks, fixture, serve_http};

/// Maps a path such as `$[].cancel_reason` to its types, such as `null|string`.
type Fields = BTreeMap<String, String>;

/// Runs each command in one section of the baseline's `json_fields.json`, and checks its output. Does nothing if the
/// data is from another `release`, because the fields' types depend on the data.
pub(crate) async fn check(brew: &Brew, release: &str, section: &str) {
    if release != BASELINE {
        return;
    }

    let mut sections: BTreeMap<String, BTreeMap<String, Fields>> =
        serde_json::from_str(&fixture(BASELINE, "json_fields.json")).unwrap();
    for (command, mut baseline) in sections.remove(section).unwrap() {
        baseline.retain(|path, _| !breaks::is_listed(&format!("{command} --json {path}")));
        let output = brew.json(&command).await;
        // Allow null in the output of `bench`, because some figures cannot be measured on every machine or server.
        let allow_null = command.starts_with("bench ");
        let changes = breaking_changes(&baseline, &output, allow_null);
        assert!(changes.is_empty(), "{command} --json:\n{}\n{output:#}", changes.join("\n"));
    }
}

fn breaking_changes(baseline: &Fields, output: &Value, allow_null: bool) -> Vec<String> {
    let mut current = BTreeMap::new();
    collect_types("$".to_owned(), output, &mut current);
    let mut changes = Vec::new();
    for (path, types) in baseline {
        let Some(found) = current.get(path) else {
            changes.push(format!("{path} is missing"));
            continue;
        };
        let expected: BTreeSet<&str> = types.split('|').collect();
        let same = *found == expected;
        let unmeasured = allow_null && found.iter().all(|kind| *kind == "null" || expected.contains(kind));
        // A field's type is unknown if the baseline always printed null for it. Such a field only has to exist.
        if !(same || unmeasured || types == "null") {
            changes.push(format!("{path} was {types} and is now {found:?}"));
        }
    }
    changes
}

fn collect_types(path: String, value: &Value, types: &mut BTreeMap<String, BTreeSet<&'static str>>) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                collect_types(format!("{path}[]"), item, types);
            }
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                collect_types(format!("{path}.{name}"), field, types);
            }
            "object"
        }
    };
    types.entry(path).or_default().insert(kind);
}

/// Checks the `--json` output of the commands that work without a shop. `upgrade.rs` checks the commands that need one.
#[tokio::test]
async fn standalone_brewctl_commands_keep_the_json_fields_of_the_baseline() {
    let database = testkit::database(outbox::migrations("compat")).await;
    let jaeger = serve_http(include_str!("../../compat/jaeger_response.json")).await;
    let mut brew = Brew::new();
    brew.env.insert("BREW_OUTBOX_URL", database.url);
    brew.env.insert("JAEGER_URL", format!("http://{jaeger}"));
    check(&brew, BASELINE, "standalone").await;
}

#[test]
fn json_compatibility_check_reports_a_removed_field_or_a_changed_type() {
    let baseline = Fields::from([("$[].id".to_owned(), "integer".to_owned())]);
    assert!(breaking_changes(&baseline, &json!([{"id": 1, "added": true}]), false).is_empty());
    for output in [json!([{"renamed": 1}]), json!([{"id": "1"}]), json!([{"id": null}]), json!({"id": 1})] {
        assert_eq!(breaking_changes(&baseline, &output, false).len(), 1, "{output}");
    }
}
