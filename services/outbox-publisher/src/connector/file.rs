//! Parses a connector's file, and resolves the placeholders of config providers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value as Json;

const FORMATS: &str = "Brew reads one connector as Kafka Connect's JSON, as a properties file, or as Strimzi's \
    KafkaConnector YAML; save it with: curl http://CONNECT:8083/connectors/NAME > connector.json";

pub(super) fn parse(content: &[u8]) -> Result<BTreeMap<String, String>, String> {
    // A byte order mark is removed, and can select UTF-16.
    let text = encoding_rs::UTF_8.decode(content).0.replace("\r\n", "\n");
    if text.contains('\0') {
        return Err(wrong_format("is binary, or UTF-16 without a byte order mark"));
    }
    let mut body = text.trim_start();
    // `curl -i` prints the headers of every response, including `100 Continue` and redirects.
    while body.starts_with("HTTP/") {
        body = body.split_once("\n\n").unwrap_or_default().1.trim_start();
    }

    let options = if is_json(body) {
        from_json(&serde_json::from_str(body).map_err(|error| describe_json_error(body, &error))?)?
    } else if body.lines().any(|line| line.trim_start().starts_with("kind:")) {
        from_yaml(body)?
    } else {
        from_properties(content)?
    };
    if !options.contains_key("connector.class") && !options.contains_key("transforms") {
        return Err(wrong_format("is not the configuration of a connector"));
    }
    Ok(options.into_iter().map(|(name, value)| (name, value.trim().to_owned())).collect())
}

fn wrong_format(cause: &str) -> String {
    format!("the file {cause}; {FORMATS}")
}

fn is_comment(text: &str) -> bool {
    ["//", "/*", "#"].iter().any(|start| text.trim_start().starts_with(start))
}

/// Comments before the JSON are skipped here, so that the error can name them.
fn is_json(body: &str) -> bool {
    let first = body.lines().map(str::trim).find(|line| !line.is_empty() && !is_comment(line));
    body.starts_with("/*") || first.is_some_and(|line| line.starts_with('{'))
}

fn describe_json_error(body: &str, error: &serde_json::Error) -> String {
    let line = body.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    match line.get(error.column().saturating_sub(1)..) {
        Some(rest) if is_comment(rest) => {
            format!("line {} has a comment, which JSON does not allow; remove it", error.line())
        }
        _ => format!("invalid JSON: {error}"),
    }
}

fn from_json(json: &Json) -> Result<BTreeMap<String, String>, String> {
    if let Some(code) = json["error_code"].as_u64() {
        return Err(wrong_format(&format!("is Kafka Connect's error response {code}")));
    }
    if json.as_object().is_some_and(|all| all.values().any(is_listed_connector)) {
        return Err(wrong_format("is a list of connectors, as /connectors?expand=info returns it"));
    }

    let connector = json.get("spec").unwrap_or(json);
    let config =
        connector.get("config").unwrap_or(connector).as_object().ok_or("`config` must be an object")?;
    let text = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let options =
        config.iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| (name.clone(), text(value)));
    Ok(options
        .chain(connector.get("class").map(|class| ("connector.class".to_owned(), text(class))))
        .collect())
}

/// Kafka Connect's expanded list has one such object under the name of each connector.
fn is_listed_connector(entry: &Json) -> bool {
    entry["info"]["config"].is_object() || entry["status"]["connector"].is_object()
}

/// Like Java, the parser reads the bytes as Latin-1. It follows a byte order mark by itself.
fn from_properties(content: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let properties = java_properties::read(content).map_err(|error| {
        format!("line {} is not a valid Java property", error.line_number().unwrap_or_default())
    })?;
    Ok(properties.into_iter().collect())
}

/// Reads Strimzi's `KafkaConnector` resource.
fn from_yaml(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut connectors = Vec::new();
    for document in serde_norway::Deserializer::from_str(text) {
        let resource = Json::deserialize(document).map_err(|error| {
            format!("line {} is not valid YAML", error.location().map_or(0, |at| at.line()))
        })?;
        if resource["kind"] == "KafkaConnector" {
            connectors.push(resource);
        }
    }
    match &connectors[..] {
        [only] => from_json(only),
        _ => Err(wrong_format(&format!("has {} KafkaConnector resources", connectors.len()))),
    }
}

/// Replaces `${env:NAME}` and `${file:PATH:KEY}` in `value`. Returns `None` if a placeholder cannot be resolved. If
/// `has_groups` is set, `${name}` refers to a group of a regular expression, and stays.
pub(super) fn resolve(value: &str, has_groups: bool) -> Option<String> {
    let Some((before, rest)) = value.split_once("${") else { return Some(value.to_owned()) };
    let Some((placeholder, after)) = rest.split_once('}') else { return Some(value.to_owned()) };
    let resolved = match placeholder.splitn(3, ':').collect::<Vec<_>>()[..] {
        [group] if has_groups => format!("${{{group}}}"),
        ["env", name] => std::env::var(name).ok()?,
        ["file", path, key] => java_properties::read(std::fs::File::open(path).ok()?).ok()?.remove(key)?,
        _ => return None,
    };
    Some(format!("{before}{resolved}{}", resolve(after, has_groups)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &str = r#"{"name": "shop", "config": {"connector.class": "C", "tasks.max": 1}}"#;
    const PROPERTIES: &str = "\u{feff}connector.class = C\r\ntasks.max=1\r\n";

    #[test]
    fn every_saved_form_of_a_connector_gives_the_same_options() {
        let marked = format!("\u{feff}{JSON}");
        let forms: [Vec<u8>; 8] = [
            JSON.into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into(),
            format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nServer: x\r\n\r\n{JSON}").into(),
            PROPERTIES.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            "kind: Secret\n---\nkind: KafkaConnector\nspec:\n  class: C\n  config:\n    tasks.max: 1\n"
                .into(),
            PROPERTIES.into(),
        ];
        let expected =
            BTreeMap::from([("connector.class".into(), "C".into()), ("tasks.max".into(), "1".into())]);
        for form in forms {
            assert_eq!(parse(&form).as_ref(), Ok(&expected), "{}", String::from_utf8_lossy(&form));
        }
    }

    #[test]
    fn any_other_form_is_named_with_the_command_that_saves_the_json() {
        for (content, form) in [
            (r#"{"error_code": 404, "message": "hunter2"}"#, "error response 404"),
            ("curl -d '{\"database.password\": \"hunter2\"}' connect", "not the configuration"),
            (r#"["shop"]"#, "not the configuration"),
            (r#"{"a": {"info": {}}, "b": {"info": {}}}"#, "not the configuration"),
            (r#"{"shop": {"info": {"config": {"database.password": "hunter2"}}}}"#, "expand=info"),
            (r#"{"transforms": {"info": {"config": {}}}, "b": {"info": {"config": {}}}}"#, "expand=info"),
            (r#"{"shop": {"status": {"connector": {"state": "RUNNING"}}}}"#, "a list of connectors"),
            ("kind: Secret", "0 KafkaConnector"),
            ("<html>hunter2</html>", "not the configuration"),
            ("{\0}\0", "UTF-16"),
            ("", "not the configuration"),
        ] {
            let error = parse(content.as_bytes()).unwrap_err();
            assert!(
                error.contains(form) && error.ends_with(FORMATS) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn comment_in_json_is_named_with_its_line() {
        for (content, line) in [
            (format!("// ours\n{JSON}"), 1),
            (format!("# ours\n\n{JSON}"), 1),
            (format!("/*\n ours\n*/ {JSON}"), 1),
            ("{\n  // ours\n}".to_owned(), 2),
            ("{\n\"name\": \"é\", /* hunter2 */\n}".to_owned(), 2),
            (format!("{JSON}\n// ours"), 2),
        ] {
            let expected = format!("line {line} has a comment, which JSON does not allow; remove it");
            assert_eq!(parse(content.as_bytes()), Err(expected), "{content}");
        }
    }

    #[test]
    fn placeholders_are_resolved_or_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "prefix=shop").unwrap();
        let topic = format!("${{file:{}:prefix}}.${{routedByValue}}", file.path().display());
        assert_eq!(resolve(&topic, true).unwrap(), "shop.${routedByValue}");
        assert_eq!(resolve("${env:PATH}", false), std::env::var("PATH").ok());
        for unknown in ["${env:BREW_UNSET}", "${vault:a:b}", "${EXPAND}"] {
            assert_eq!(resolve(unknown, false), None, "{unknown}");
        }
    }
}
