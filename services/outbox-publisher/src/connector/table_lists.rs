//! Translates a connector's lists of schemas and tables from Java's regular expression syntax to Postgres's.

use regex::{Captures, Regex};

use super::{options::Connector, refuse};

/// The parts of a Java pattern that need a decision. The first alternative that matches applies.
const SYNTAX: &str = r"(?x)
      \\Q (?<quoted> .*? ) (?: \\E | $ )
    | (?<same> \\[dDsSwW[:punct:]] | \[ (?: [^\[\]\\\&] | \\[dsw[:punct:]] )+ \] | \(\?: )
    | (?<redundant> \(\?i\) | \$$ )
    | (?<named_group> \(\?<\w+> )
    | (?<lookaround> \(\?<?[=!] )
    | (?<end> \$ )
    # Other escapes, nested classes, flags, possessive quantifiers and large counts differ in Postgres.
    | \\ | \[ | \(\? | [*+?}]\+ | \{[\d,]*\d{3}";

/// Captures the Java syntax that Postgres rejects. The first two alternatives skip escapes and classes.
const JAVA_ONLY: &str = r"(?x) \\[^Q] | \[ (?: \\. | [^\]] )* \] | ( \\Q | \(\?i\) | \(\?<\w | \{\d+\\, )";

/// Combines the four lists into one regular expression for `schema.table`.
pub(super) fn table_pattern(connector: &Connector, objections: &mut Vec<String>) -> String {
    let mut combined = "^".to_owned();
    for option in ["schema.include.list", "schema.exclude.list", "table.include.list", "table.exclude.list"] {
        let Some(list) = connector.get(option).filter(|list| !list.is_empty()) else { continue };
        let is_schema = option.starts_with("schema");

        // A list that Postgres accepts stays as it is, so that an upgrade never changes the captured tables.
        let verbatim: Vec<&str> = list.split(',').map(|entry| entry.trim().trim_end_matches('$')).collect();
        let mut pattern = verbatim.join("|");
        let translated: Option<Vec<String>> =
            split(list).iter().map(|entry| translate(entry, is_schema)).collect();
        match translated.map(|entries| entries.join("|")) {
            Some(translated) if translated == pattern || is_java_only(list) => pattern = translated,
            _ => objections.push(refuse(option, "is invalid, or uses syntax that differs in Postgres").0),
        }

        let sign = if option.contains("include") { '=' } else { '!' };
        let end = if is_schema { r"\." } else { "$" };
        combined += &format!("(?{sign}(?:{pattern}){end})");
    }
    combined
}

fn is_java_only(list: &str) -> bool {
    Regex::new(JAVA_ONLY).is_ok_and(|syntax| syntax.captures_iter(list).any(|found| found.get(1).is_some()))
}

/// Like Debezium, splits at every comma that has no backslash, even within `{1,2}`.
fn split(list: &str) -> Vec<String> {
    let mut is_escaped = false;
    let is_separator = |character: char| {
        let separates = character == ',' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        separates
    };
    list.split(is_separator).map(|entry| entry.trim().replace(r"\,", ",")).collect()
}

fn translate(entry: &str, is_schema: bool) -> Option<String> {
    let mut is_supported = true;
    let translated = Regex::new(SYNTAX).ok()?.replace_all(entry, |found: &Captures<'_>| {
        let is = |kind: &str| found.name(kind).is_some();
        if is("quoted") {
            regex::escape(&found["quoted"])
        } else if is("redundant") {
            String::new()
        } else if is("named_group") {
            "(".to_owned()
        } else if is("end") && is_schema {
            r"(?=\.)".to_owned()
        } else {
            // A lookahead in a schema's pattern would also see the table's name.
            is_supported &= is("same") || is("end") || (is("lookaround") && !is_schema);
            found[0].to_owned()
        }
    });

    // Check the syntax here, because an error from Postgres would not name the option.
    let without_lookaround = Regex::new(r"\(\?<?[=!]").ok()?.replace_all(&translated, "(?:");
    Regex::new(&without_lookaround).ok()?;
    is_supported.then(|| translated.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_patterns_are_translated_or_refused() {
        assert_eq!(split(r"a{1\,2}, b"), ["a{1,2}", "b"]);
        assert_eq!(translate("^a$|^b$", true).unwrap(), r"^a(?=\.)|^b");
        for (java, postgres) in [
            (r"(?i)^\Qpublic.out$box\E$", r"^public\.out\$box"),
            (r"(?<schema>[a-z\d$]+)\.(?!old)\w{1,2}\$", r"([a-z\d$]+)\.(?!old)\w{1,2}\$"),
        ] {
            assert_eq!(translate(java, false).unwrap(), postgres);
            assert!(is_java_only(java) && !is_java_only(postgres), "{java}");
        }
        for java in [r"a\b", r"\p{L}", "a++", "[a-z&&[^b]]", "(?-i)a", "a{1", "a{300}", "*.outbox"] {
            assert_eq!(translate(java, false), None, "{java}");
        }
    }
}
