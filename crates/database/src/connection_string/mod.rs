//! Parses Postgres connection strings. This parser configures all three of Brew's Postgres clients (sqlx,
//! tokio-postgres and the replication client), so a string works either in all of them or in none.
//!
//! It follows [libpq](https://www.postgresql.org/docs/current/libpq-connect.html), and also accepts the URL schemes and
//! parameter names of Prisma, JDBC, SQLAlchemy and sqlx. No error or warning quotes a secret.

mod error;
pub(crate) mod syntax;
mod tls;

use std::{collections::BTreeMap, str::FromStr};

use credentials::{Credential, Source};
use postgres_protocol::escape::escape_identifier;
use sea_orm::sqlx::{ConnectOptions, postgres::PgConnectOptions};
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, de::Error as _};
use tokio_postgres::config::TargetSessionAttrs;

use ConnectionStringError::Malformed;
pub use error::ConnectionStringError;

const MAX_BYTES: usize = 64 * 1024;

/// The parameter that keeps a JDBC `currentSchema` whole. Version 1.1.0 took that text as the name of one schema, so an
/// outbox may be installed under it.
pub(crate) const AS_WRITTEN: &str = "schema_as_written";

/// The parameters that both sqlx and tokio-postgres accept.
const COMMON: [&str; 8] =
    ["host", "hostaddr", "port", "user", "password", "dbname", "options", "application_name"];
const TLS: [&str; 4] = ["sslmode", "sslrootcert", "sslcert", "sslkey"];
const TOKIO_POSTGRES_ONLY: [&str; 10] = [
    "channel_binding",
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "sslnegotiation",
    "target_session_attrs",
    "tcp_user_timeout",
];
const SQLX_ONLY: [&str; 1] = ["statement-cache-capacity"];
const INTERPRETED: [&str; 6] =
    ["gssencmode", "password_command", "password_file", "pgbouncer", "schema", AS_WRITTEN];

/// The environment variable that supplies each parameter if the connection string does not set it.
const VARIABLES: [(&str, &str); 9] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];

/// A validated connection string. Parameters that the string lacks are taken from the `PG*` environment variables.
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionString(BTreeMap<String, String>);

impl FromStr for ConnectionString {
    type Err = ConnectionStringError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > MAX_BYTES || text.contains('\0') || text.contains("%00") {
            return Err(Malformed("have at most 65536 bytes, and no NUL"));
        }

        let is_jdbc = text.trim_start().to_lowercase().starts_with("jdbc:");
        let mut parsed = Self(BTreeMap::new());
        for (name, value) in syntax::split(text)? {
            // pgJDBC reads `ssl` without a value as `ssl=true`.
            let is_bare_ssl = is_jdbc && name == "ssl" && value.is_empty();
            parsed.add(&name, if is_bare_ssl { "true".to_owned() } else { value })?;
        }
        let written = tls::Written { is_jdbc, has_sslmode: parsed.get("sslmode").is_some() };

        for (name, variable) in VARIABLES {
            if let (None, Some(value)) = (parsed.get(name), std::env::var_os(variable)) {
                let value = value.into_string().map_err(|_| ConnectionStringError::NotUtf8(variable))?;
                parsed.add(name, value)?;
            }
        }

        parsed.resolve_tls(written)?;
        parsed.password_source()?;
        parsed.config_from_parameters()?;
        Ok(parsed)
    }
}

impl ConnectionString {
    /// Returns a parameter's value by its libpq name. `sslmode` always has a value. The extra parameter `schema` names
    /// the Postgres schema that holds Brew's tables.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Replaces the database name, and keeps the server and the login.
    #[must_use]
    pub fn with_database(mut self, name: &str) -> Self {
        self.0.insert("dbname".to_owned(), name.to_owned());
        self
    }

    /// Returns the schema to put on the search path. `schema=public` leaves the default search path unchanged.
    #[must_use]
    pub fn search_path_schema(&self) -> Option<&str> {
        self.get("schema").filter(|schema| *schema != "public")
    }

    /// Removes the `schema` parameter.
    #[must_use]
    pub fn without_schema(mut self) -> Self {
        self.0.remove("schema");
        self
    }

    /// Returns the `schema` parameter of the connection string `text` if the parameter is a pattern. A pattern is a
    /// value that contains a `*`.
    #[must_use]
    pub fn schema_pattern(text: &str) -> Option<String> {
        text.parse::<Self>().ok()?.0.remove("schema").filter(|schema| schema.contains('*'))
    }

    /// Returns the connection string `text` with its `schema` parameter set to `schema`.
    pub fn with_schema(text: &str, schema: &str) -> Result<String, ConnectionStringError> {
        let (text, mut wanted) = (text.trim(), text.parse::<Self>()?);
        wanted.add("schema", schema.to_owned())?;
        // Append the parameter, because a later value overrides an earlier one. The separator depends on the syntax of
        // `text`, so try each separator and keep the result that parses correctly.
        let encoded = percent_encoding::utf8_percent_encode(schema, percent_encoding::NON_ALPHANUMERIC);
        let forms = [
            format!("{text}?schema={encoded}"),
            format!("{text}&schema={encoded}"),
            format!("{text} schema={}", quoted(schema)),
        ];
        forms
            .into_iter()
            .find(|form| form.parse().as_ref() == Ok(&wanted))
            .ok_or(Malformed("accept a schema"))
    }

    /// Whether the string has `pgbouncer=true`, which means that clients must not use prepared statements.
    #[must_use]
    pub fn names_pooler(&self) -> bool {
        let is_on = |value: &str| ["true", "1", "on", "yes", "require"].contains(&&*value.to_lowercase());
        self.get("pgbouncer").is_some_and(is_on)
    }

    /// Returns the names of the parameters that none of Brew's Postgres clients supports.
    pub fn ignored(&self) -> impl Iterator<Item = &str> {
        let known = [&COMMON[..], &TLS, &TOKIO_POSTGRES_ONLY, &SQLX_ONLY, &INTERPRETED].concat();
        let is_ignored = move |name: &&str| !known.contains(name) && !tls::is_followed(self, name);
        self.0.keys().map(String::as_str).filter(is_ignored)
    }

    /// Returns the settings for tokio-postgres, apart from TLS. If the string has no password, this reads `~/.pgpass`.
    ///
    /// # Errors
    /// Never fails, because parsing has already checked the parameters.
    pub fn tokio_postgres(&self) -> Result<tokio_postgres::Config, ConnectionStringError> {
        let mut config = self.config_from_parameters()?;
        // Take the default user, host and password from sqlx, which implements libpq's defaults and the password file.
        if let Some(defaults) = self.sqlx_urls().first().and_then(|url| url.parse::<PgConnectOptions>().ok())
        {
            config.user(defaults.get_username());
            if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
                config.host(defaults.get_host());
            }
            if config.get_password().is_none()
                && let Some(password) = defaults.host("host").username("user").to_url_lossy().password()
            {
                config.password(percent_encoding::percent_decode_str(password).collect::<Vec<u8>>());
            }
        }
        if config.get_hosts().len() > 1 && self.needs_primary() {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        // Put only the configured schema on the search path. Otherwise, if that schema lacks a table, a query could
        // fall back to another outbox's table in a different schema.
        if let Some(options) = self.options_with_search_path("") {
            config.options(options);
        }
        Ok(config)
    }

    /// Returns the password that `password_file` or `password_command` supplies, if one of them is set. It takes
    /// precedence over any other password.
    #[must_use]
    pub fn rotating_password(&self) -> Option<Credential> {
        Some(Credential::of(&self.password_source().ok()??))
    }

    /// Deserializes and validates a connection string. Use it with `#[serde(deserialize_with)]`, so that an error names
    /// the setting. An empty string is accepted and means "not set".
    pub fn checked<'de, D: Deserializer<'de>>(setting: D) -> Result<SecretString, D::Error> {
        let text = SecretString::deserialize(setting)?;
        if !text.expose_secret().is_empty() {
            text.expose_secret().parse::<Self>().map_err(D::Error::custom)?;
        }
        Ok(text)
    }

    /// Returns the schemas that the string can mean, or `None` if it leaves the login's search path unchanged.
    pub(crate) fn schema_names(&self) -> Option<Vec<String>> {
        let names = match self.get(AS_WRITTEN) {
            Some(written) => vec![written, self.get("schema").unwrap_or("public")],
            None => vec![self.search_path_schema()?],
        };
        Some(names.into_iter().map(str::to_owned).collect())
    }

    pub(crate) fn needs_primary(&self) -> bool {
        matches!(self.get("target_session_attrs"), None | Some("read-write"))
    }

    /// Returns one URL for each host in the string, because sqlx accepts only one host per URL.
    pub(crate) fn sqlx_urls(&self) -> Vec<String> {
        let servers = self.get("host").or(self.get("hostaddr")).unwrap_or_default().split(',').count();
        (0..servers).map(|server| self.sqlx_url(server)).collect()
    }

    pub(crate) fn sqlx_url(&self, server: usize) -> String {
        let value = |name: &str| match (name, self.get(name)?) {
            ("host" | "hostaddr" | "port", list) if list.contains(',') => {
                list.split(',').nth(server).filter(|entry| !entry.is_empty())
            }
            (_, value) => Some(value),
        };
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        let names = COMMON.iter().chain(&TLS).chain(&SQLX_ONLY).filter(|name| **name != "options");
        query.extend_pairs(names.filter_map(|name| Some((name, value(name)?))));
        // Keep the default schemas on the search path, because a pool also queries the application's own tables.
        query.extend_pairs(
            self.options_with_search_path(",\"$user\",public").map(|options| ("options", options)),
        );
        format!("postgres://?{}", query.finish())
    }

    fn add(&mut self, name: &str, value: String) -> Result<(), ConnectionStringError> {
        if let Some(setting) = name.strip_prefix("options[").and_then(|name| name.strip_suffix(']')) {
            return self.add("options", startup_option(setting, &value));
        }
        let name = match name {
            "ssl-mode" => "sslmode",
            "ssl-ca" | "ssl-root-cert" => "sslrootcert",
            "ssl-cert" => "sslcert",
            "ssl-key" => "sslkey",
            "currentSchema" => {
                self.add("schema", syntax::first_of_path(&value))?;
                if self.get("schema") == Some(&value) {
                    return Ok(());
                }
                AS_WRITTEN
            }
            "schema" if !value.is_empty() => {
                self.0.remove(AS_WRITTEN);
                name
            }
            "keepalives_count" => "keepalives_retries",
            // tokio-postgres lacks the values that Postgres 14 added.
            "target_session_attrs" if value == "primary" => return self.add(name, "read-write".to_owned()),
            "target_session_attrs" if value.ends_with("standby") => {
                return Err(Malformed(
                    "have target_session_attrs=primary, because Brew writes to its database",
                ));
            }
            "gssencmode" if value == "require" => {
                return Err(Malformed("not have gssencmode=require; use sslmode"));
            }
            // An `@` in a parameter name means that an unescaped `?` in the password has split the URL too early.
            _ if name.contains('@') => return Err(Malformed(syntax::ESCAPE_PASSWORD)),
            _ => name,
        };
        match self.0.get_mut(name) {
            Some(options) if name == "options" => *options += &format!(" {value}"),
            _ if value.is_empty() => {}
            _ => self.0.extend([(name.to_owned(), value)]),
        }
        Ok(())
    }

    fn resolve_tls(&mut self, written: tls::Written) -> Result<(), ConnectionStringError> {
        if self.get("sslcert").is_some() != self.get("sslkey").is_some() {
            return Err(ConnectionStringError::ClientCertificate);
        }

        let mode = tls::effective_mode(self, written)?;
        if self.get("sslrootcert") == Some("system") {
            self.0.remove("sslrootcert");
        }
        self.0.insert("sslmode".to_owned(), mode.to_owned());
        Ok(())
    }

    fn password_source(&self) -> Result<Option<Source>, ConnectionStringError> {
        match (self.get("password_file"), self.get("password_command")) {
            (Some(_), Some(_)) => Err(Malformed("not have both password_file and password_command")),
            (None, Some(line)) => {
                Source::command(line).map(Some).ok_or(Malformed("have balanced quotes in password_command"))
            }
            (path, None) => Ok(path.map(|path| Source::File(path.into()))),
        }
    }

    fn config_from_parameters(&self) -> Result<tokio_postgres::Config, ConnectionStringError> {
        let pair = |name: &&str| Some(format!("{name}={} ", quoted(self.get(name)?)));
        let keywords: String = COMMON.iter().chain(&TOKIO_POSTGRES_ONLY).filter_map(pair).collect();
        keywords
            .parse()
            .map_err(|_| Malformed("have a valid port, and values that libpq accepts for its parameters"))
    }

    /// Returns the `options` parameter. If the `schema` parameter is set, appends an option that sets `search_path` to
    /// that schema followed by `further_schemas`. Poolers reject start-up options. Nothing is appended for
    /// `schema=public`, so that this value works through a pooler.
    fn options_with_search_path(&self, further_schemas: &str) -> Option<String> {
        let path = self.schema_names().map(|names| search_path(&names) + further_schemas);
        let options = self.get("options").map(str::to_owned).into_iter();
        options
            .chain(path.map(|path| startup_option("search_path", &path)))
            .reduce(|all, next| format!("{all} {next}"))
    }
}

pub(crate) fn search_path(schemas: &[String]) -> String {
    Vec::from_iter(schemas.iter().map(|name| escape_identifier(name))).join(",")
}

/// Quotes a value for the `keyword=value` syntax.
fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Formats a setting as a start-up option. Escapes white space, because Postgres splits the options at unescaped white
/// space.
fn startup_option(name: &str, value: &str) -> String {
    let escape = |c: char| (c == '\\' || c.is_whitespace()).then_some('\\').into_iter().chain([c]);
    format!("-c {name}={}", value.chars().flat_map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn parser_extracts_libpq_parameters_from_each_supported_connection_string_form() {
        for (text, name, expected) in [
            ("postgres://u:Sec@ret9@h/d", "password", "Sec@ret9"),
            ("postgres://u:a#b/c?d@h/d", "password", "a#b/c?d"),
            ("postgres://u:a%40+b@h/d", "password", "a@+b"),
            ("postgres://h:1/d?user=ada@corp", "user", "ada@corp"),
            ("postgres://u:p@h?application_name=a@b", "host", "h"),
            (" postgresql+psycopg://u@h/d \n", "dbname", "d"),
            ("jdbc:postgresql://h/d?currentSchema=app", "schema", "app"),
            ("jdbc:postgresql://h/d?currentSchema=App,public", "schema", "app"),
            ("jdbc:postgresql://h/d?currentSchema=%22$user%22,%20%22A,b%22", "schema", "A,b"),
            ("postgres://[::1]:5,two:6/d", "host", "::1,two"),
            ("postgres://%2Frun%2Fpg/d", "host", "/run/pg"),
            (r"host = h password='it\'s a b' dbname=d", "password", "it's a b"),
            ("host=h TimeZone=Europe/Paris dbname=d", "dbname", "d"),
            ("host=h password=a;port=b", "password", "a;port=b"),
            ("postgres://h/d?target_session_attrs=primary", "target_session_attrs", "read-write"),
            ("postgres://h/d?ssl=true", "sslmode", "require"),
            ("jdbc:postgresql://h/d?ssl=true", "sslmode", "verify-full"),
            ("host=h sslrootcert=system", "sslmode", "verify-full"),
            ("postgres://h/d?options=-c+a%3D1&options[b]=2", "options", "-c a=1 -c b=2"),
        ] {
            let parsed: ConnectionString = text.parse().unwrap();
            assert_eq!(parsed.get(name), Some(expected), "{text}");
            assert!(parsed.tokio_postgres().is_ok(), "{text}");
        }
    }

    #[test]
    fn connection_string_errors_name_the_cause_without_revealing_the_password() {
        for (text, cause) in [
            ("mysql://u:Secret9@h/d", "postgres://"),
            ("Host=h;Password=Secret9", "keyword=value"),
            ("Host=h;Port=5432;Password=Secret9", "host=db port=5432"),
            ("host=h;port=5432;password=Secret9", "host=db port=5432"),
            ("user=u;password=Secret9;host=h", "host=db port=5432"),
            ("Host=h Password=Secret9", "keyword=value"),
            ("postgres://h/d?target_session_attrs=standby", "target_session_attrs"),
            ("postgres://h/d?sslcert=ca.pem", "sslrootcert"),
            ("password='Secret9", "keyword=value"),
            ("postgres://u:Secret9/d", "port"),
            ("postgres://u:a@b/Secret9@h/d", "%40"),
            ("postgres://h/d?sslmode=require;password=Secret9", "sslmode"),
            ("postgres://h/d?sslrootcert=system&sslmode=require", "verify-full"),
            ("postgres://h/d?gssencmode=require", "gssencmode"),
        ] {
            let error = text.parse::<ConnectionString>().err().unwrap().to_string();
            assert!(error.contains(cause) && !error.contains("ecret9"), "{text}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parser_preserves_any_password_in_url_and_keyword_syntax(password in "[^\\x00]{1,20}") {
            prop_assume!(!password.contains("%00"));
            let encoded = percent_encoding::utf8_percent_encode(&password, percent_encoding::NON_ALPHANUMERIC);
            let quoted = password.replace('\\', r"\\").replace('\'', r"\'");
            for text in [format!("postgres://u:{encoded}@h/d"), format!("host=h password='{quoted}' user=u")] {
                let config = text.parse::<ConnectionString>().unwrap().tokio_postgres().unwrap();
                prop_assert_eq!(config.get_password(), Some(password.as_bytes()));
            }
        }

        #[test]
        fn with_schema_sets_any_schema_name_in_url_and_keyword_syntax(schema in "[^\\x00]{1,20}") {
            prop_assume!(!schema.contains("%00"));
            for text in ["postgres://u:p@h/d", "postgres://u:p@h/d?schema=t_*", "host=h dbname=d schema=t_*"] {
                let parsed: ConnectionString = ConnectionString::with_schema(text, &schema).unwrap().parse().unwrap();
                prop_assert_eq!((parsed.get("schema"), parsed.get("dbname")), (Some(schema.as_str()), Some("d")));
            }
        }

        #[test]
        fn url_parse_error_never_contains_the_password(rest in r"([:@/?&=%,' \[\]é5h]|sslmode=|port=){0,12}") {
            match format!("postgres://u:Secret9{rest}").parse::<ConnectionString>() {
                Ok(parsed) => prop_assert!(parsed.tokio_postgres().is_ok()),
                Err(error) => prop_assert!(!error.to_string().contains("Secret9")),
            }
        }
    }
}
