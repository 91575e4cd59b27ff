//! Loads settings in layers: defaults compiled into the binary, then a file, then the environment. Later layers
//! override earlier ones. A key is rejected if it does not appear in the defaults, and one error reports all invalid
//! keys together.

mod check;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use config::{Config, Environment, File, FileFormat};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The prefix of the environment variables that override settings. They are named `BREW__SECTION__KEY`.
const ENV_PREFIX: &str = "BREW";

/// The prefixes of the environment variables that Brew reads.
const OWN_VARIABLES: [&str; 6] =
    ["BREW_", "DATABASE_URL", "KAFKA_BROKERS", "JAEGER_URL", "JAEGER_LINK", "OTEL_"];

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// The `config` crate failed to merge the defaults, the settings file and the environment variables.
    #[error("settings cannot be read: {0}")]
    Unreadable(#[from] config::ConfigError),
    /// The compiled-in defaults are not valid TOML, which indicates a bug.
    #[error("built-in default settings cannot be read: {0}")]
    Defaults(#[from] toml::de::Error),
    /// The file named on the command line does not exist.
    #[error("settings file {} does not exist", .0.display())]
    NoFile(PathBuf),
    /// The settings file exists, but reading it failed.
    #[error("settings file {} cannot be read: {}", .0.display(), .1)]
    UnreadableFile(PathBuf, io::Error),
    /// The settings file is not valid TOML. The message omits the line's text, because it may contain a password.
    #[error("settings file {}, line {line}: {why}", .file.display())]
    NoToml { file: PathBuf, line: usize, why: String },
    /// Some keys are unknown or have a value of the wrong type. There is one message for each such key.
    #[error("{} setting(s) cannot be used:\n  {}", .0.len(), .0.join("\n  "))]
    Invalid(Vec<String>),
    /// A value has the right type, but the service does not accept it.
    #[error("`{}` cannot be used: {}", .0.path(), .0.inner())]
    Value(#[from] serde_path_to_error::Error<serde_json::Error>),
}

/// Loads settings from `defaults`, then `file`, then the variables in `env` that start with `BREW__`.
///
/// `defaults` is a TOML document that contains every valid key. A table named `_` in `defaults` is the template for
/// sibling tables with user-chosen names, such as `sources.orders`.
///
/// # Errors
/// Returns an [`Error`] if the defaults or a file cannot be read, or if a setting is invalid. For an unknown key or a
/// wrong type, the message omits the value, because the value may be a secret. However, `Error::Value` includes serde's
/// message, which can quote the value.
pub fn load<T: DeserializeOwned>(
    defaults: &str,
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<T, Error> {
    let pattern: Value = toml::from_str(defaults)?;
    let variables = variables(env)?.into_iter().collect();
    let mut builder = Config::builder().add_source(File::from_str(defaults, FileFormat::Toml));
    if let Some(path) = file {
        builder = builder.add_source(File::from_str(&read_toml(path)?, FileFormat::Toml));
    }
    let environment =
        Environment::with_prefix(ENV_PREFIX).prefix_separator("__").separator("__").source(Some(variables));
    let mut merged: Value = builder.add_source(environment).build()?.try_deserialize()?;

    let problems = check::conform(&pattern, &mut merged);
    if !problems.is_empty() {
        return Err(Error::Invalid(problems));
    }
    Ok(serde_path_to_error::deserialize(merged)?)
}

/// Returns Brew's environment variables. `std::env::vars` would panic at any variable that is not UTF-8, and print it.
///
/// # Errors
/// Returns an error that names one of Brew's variables if its value is not UTF-8.
pub fn environment() -> Result<Vec<(String, String)>, Error> {
    let mut own = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if OWN_VARIABLES.iter().any(|prefix| name.starts_with(prefix)) {
            let invalid = |_| Error::Invalid(vec![format!("{name} is not valid UTF-8")]);
            let value = value.into_string().map_err(invalid)?;
            own.push((name, value));
        }
    }
    Ok(own)
}

/// Returns the `BREW__` variables of `env`. A variable of the form `NAME__FILE` holds the path of a file. It is
/// returned as `NAME`, and its value is the file's contents without trailing line breaks. For Kafka's SASL password,
/// the path is also returned as `NAME_FILE`, so that Kafka clients follow changes of the file.
///
/// # Errors
/// Returns an error if a file cannot be read, or if both `NAME` and `NAME__FILE` are set.
pub fn variables(env: impl IntoIterator<Item = (String, String)>) -> Result<BTreeMap<String, String>, Error> {
    let ours = env.into_iter().filter(|(name, _)| name.starts_with("BREW__"));
    let (files, mut values): (BTreeMap<_, _>, _) = ours.partition(|(name, _)| name.ends_with("__FILE"));
    for (name, path) in files {
        let invalid = |problem| Error::Invalid(vec![format!("{name}: {problem}")]);
        let text =
            read_text(path.as_ref()).map_err(|error| invalid(format!("cannot read the file: {error}")))?;
        if text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(invalid("the file is not valid UTF-8".to_owned()));
        }

        let plain = name.trim_end_matches("__FILE");
        let text = text.trim_end_matches(['\r', '\n']);
        if values.insert(plain.to_owned(), text.to_owned()).is_some() {
            return Err(invalid(format!("{plain} is set too; remove one of them")));
        }
        if plain == "BREW__KAFKA__CLIENT__SASL_PASSWORD" {
            values.entry(format!("{plain}_FILE")).or_insert(path);
        }
    }
    Ok(values)
}

/// Returns the text of the settings file at `path`, if it is valid TOML.
fn read_toml(path: &Path) -> Result<String, Error> {
    if !path.is_file() {
        return Err(Error::NoFile(path.to_owned()));
    }
    let text = read_text(path).map_err(|error| Error::UnreadableFile(path.to_owned(), error))?;

    let Err(error) = toml::from_str::<toml::Table>(&text) else { return Ok(text) };
    let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    Err(Error::NoToml { file: path.to_owned(), line, why: error.message().to_owned() })
}

/// Reads UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes. Invalid bytes become U+FFFD.
fn read_text(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    if text.contains('\0') {
        return Err(io::Error::other(
            "it has a NUL, as in UTF-16 without a byte order mark; save it as UTF-8",
        ));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    const DEFAULTS: &str = r#"
        name = "brew"
        [database]
        url = ""
        max_connections = 8
        [sources._]
        url = ""
        workers = 1
        [flags]
        verbose = false
        tags = ["a"]
    "#;

    fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    fn load_value(pairs: &[(&str, &str)]) -> Result<Value, Error> {
        load(DEFAULTS, None, env(pairs))
    }

    #[test]
    fn setting_is_read_from_a_file_when_its_environment_variable_has_the_file_suffix() {
        let path = std::env::temp_dir().join(format!("brew-secret-{}", std::process::id()));
        let from_file = ("BREW__DATABASE__URL__FILE", path.to_str().unwrap());
        std::fs::write(&path, "a secret \r\n").unwrap();
        assert_eq!(load_value(&[from_file]).unwrap()["database"]["url"], "a secret ");
        assert!(load_value(&[from_file, ("BREW__DATABASE__URL", "x")]).is_err());
        std::fs::remove_file(&path).unwrap();
        assert!(load_value(&[from_file]).unwrap_err().to_string().contains(from_file.0));
    }

    #[test]
    fn file_is_decoded_by_its_byte_order_mark_or_refused_with_the_cause() {
        let path = std::env::temp_dir().join(format!("brew-encoded-{}", std::process::id()));
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let load_both = |bytes: Vec<u8>| {
            std::fs::write(&path, bytes).unwrap();
            let from_variable = load_value(&[("BREW__NAME__FILE", path.to_str().unwrap())]);
            [load::<Value>(DEFAULTS, Some(&path), []), from_variable]
        };

        let text = "\u{feff}name = 'é'\r\n";
        for bytes in [text.into(), utf16(text)] {
            assert_eq!(load_both(bytes).map(|loaded| loaded.unwrap()["name"].take()), ["é", "name = 'é'"]);
        }
        for loaded in load_both(utf16("name = 'e'")) {
            assert!(loaded.unwrap_err().to_string().contains("UTF-16"));
        }
        assert!(load_both(b"caf\xe9".into())[1].as_ref().unwrap_err().to_string().contains("UTF-8"));
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn boolean_settings_accept_common_spellings_and_reject_other_values() {
        for (text, expected) in [("TRUE", true), ("yes", true), ("1", true), (" Off", false), ("0", false)] {
            assert_eq!(load_value(&[("BREW__FLAGS__VERBOSE", text)]).unwrap()["flags"]["verbose"], expected);
        }
        assert!(load_value(&[("BREW__FLAGS__VERBOSE", "2")]).is_err());
    }

    #[test]
    fn environment_variable_is_converted_to_the_type_of_the_default_that_it_overrides() {
        let loaded = load_value(&[
            ("BREW__DATABASE__MAX_CONNECTIONS", "3"),
            ("BREW__NAME", "42"),
            ("BREW__FLAGS__VERBOSE", "true"),
            ("BREW__FLAGS__TAGS", "x,y"),
            ("HOME", "/nowhere"),
        ])
        .unwrap();
        assert_eq!(loaded["database"]["max_connections"], 3);
        assert_eq!(loaded["name"], "42");
        assert_eq!(loaded["flags"]["verbose"], true);
        assert_eq!(loaded["flags"]["tags"], serde_json::json!(["x", "y"]));
    }

    #[test]
    fn all_misspelt_setting_keys_are_reported_in_one_error_with_suggestions() {
        let error = load_value(&[
            ("BREW__DATABSE__URL", "postgres://secret"),
            ("BREW__DATABASE__MAX_CONECTIONS", "3"),
            ("BREW__FLAGS__VERBOSE", "maybe"),
            ("BREW__SOURCES__ORDERS__ULR", "x"),
        ])
        .unwrap_err()
        .to_string();
        for part in [
            "`databse`",
            "did you mean `database`",
            "`database.max_conections`",
            "did you mean `database.max_connections`",
            "`flags.verbose`",
            "`sources.orders.ulr`",
        ] {
            assert!(error.contains(part), "{part} not in {error}");
        }
        assert!(!error.contains("secret"));
    }

    #[test]
    fn removed_setting_is_refused_with_the_reason() {
        let leftover = env(&[("BREW__KAFKA__TOPIC_PARTITIONS", "ratings=3")]);
        let error = load::<Value>("[kafka]\npartitions = 6", None, leftover).unwrap_err().to_string();
        assert!(error.contains("`kafka.topic_partitions` no longer exists, because"), "{error}");
    }

    /// Here the user-named table is `sources.orders`, and its template is `sources._`.
    #[test]
    fn named_toml_section_inherits_defaults_from_the_underscore_section() {
        let loaded = load_value(&[("BREW__SOURCES__ORDERS__URL", "here")]).unwrap();
        let sources: BTreeMap<String, Value> = serde_json::from_value(loaded["sources"].clone()).unwrap();
        assert_eq!(sources.keys().collect::<Vec<_>>(), ["orders"]);
        assert_eq!(sources["orders"]["workers"], 1);
    }

    /// A value that the file sets in the template `sources._` becomes the default for tables such as `sources.orders`.
    #[test]
    fn settings_file_can_override_the_defaults_in_a_template() {
        let file = std::env::temp_dir().join(format!("brew-pattern-{}.toml", std::process::id()));
        std::fs::write(&file, "[sources._]\nworkers = 4\n[sources.orders]\nurl = \"x\"\n").unwrap();
        let loaded = load::<Value>(DEFAULTS, Some(&file), []);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(loaded.unwrap()["sources"], serde_json::json!({"orders": {"url": "x", "workers": 4}}));
    }

    #[test]
    fn out_of_range_setting_gives_an_error_that_names_its_key() {
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "only read")]
        struct Settings {
            database: Database,
        }
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "only read")]
        struct Database {
            max_connections: u32,
        }
        let loaded: Result<Settings, _> =
            load(DEFAULTS, None, env(&[("BREW__DATABASE__MAX_CONNECTIONS", "-1")]));
        assert!(loaded.unwrap_err().to_string().contains("`database.max_connections`"));
    }

    #[test]
    fn syntax_error_in_a_settings_file_reports_the_line_number_without_quoting_the_line() {
        let file = std::env::temp_dir().join(format!("brew-settings-{}.toml", std::process::id()));
        std::fs::write(
            &file,
            "name = \"x\"\n[database]\nurl = \"postgres://me:secret@here/x\nmax_connections = 1\n",
        )
        .unwrap();
        let error = load::<Value>(DEFAULTS, Some(&file), []).unwrap_err().to_string();
        std::fs::remove_file(&file).unwrap();
        assert!(error.contains("line 3") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn missing_settings_file_gives_an_error_that_names_its_path() {
        let error = load::<Value>(DEFAULTS, Some(Path::new("/no/such.toml")), []).unwrap_err();
        assert!(error.to_string().contains("/no/such.toml"));
    }
}
