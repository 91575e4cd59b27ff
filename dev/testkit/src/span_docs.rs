//! Checks that tracing spans are documented in the table in docs/operations/telemetry.md.

/// Asserts that the span table in docs/operations/telemetry.md lists the span `name` and every attribute in `keys`.
/// `operation` is the span's `messaging.operation.name`, if it has one. The table lists messaging, RPC, database and
/// HTTP spans under a pattern, such as `{method} {path}`, instead of under each name.
///
/// # Panics
/// Panics if the span or an attribute is missing from the table.
pub fn span_in_docs(name: &str, operation: Option<&str>, keys: &[&str]) {
    let docs = include_str!("../../../docs/operations/telemetry.md");
    let row = match operation {
        Some(operation) => format!("| `{operation} {{topic}}` |"),
        None if keys.contains(&"rpc.method") => "| `{rpc.method}` |".to_owned(),
        None if keys.contains(&"db.system.name") => "| `{operation} {table}` |".to_owned(),
        None if keys.contains(&"http.request.method") => "| `{method} {path}` |".to_owned(),
        None => format!("| `{name}` |"),
    };
    let line = docs.lines().find(|line| line.starts_with(&row)).unwrap_or_else(|| panic!("no {row}"));
    for key in keys {
        assert!(line.contains(&format!("`{key}`")), "docs/operations/telemetry.md has no {key} in {row}");
    }
}
