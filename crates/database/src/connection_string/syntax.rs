//! Splits a URL or a `keyword=value` string into libpq's parameters.

use percent_encoding::percent_decode_str;

use super::ConnectionStringError::{self, Malformed};

type Parameters = Vec<(String, String)>;

const EXPECTED_FORM: &str = "be postgres://user:password@host:port/name, or keyword=value pairs";
const NO_SEMICOLONS: &str =
    "be a URL, or have libpq's keyword=value pairs without semicolons, as in host=db port=5432 dbname=app";
pub(super) const ESCAPE_PASSWORD: &str = "have %40 for `@`, %2F for `/` and %3F for `?` in the password";

pub(super) fn split(text: &str) -> Result<Parameters, ConnectionStringError> {
    let text = text.trim();
    match text.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) {
        // Ignore a `jdbc:` prefix, and the `+driver` suffix that SQLAlchemy adds to the scheme.
        Some((scheme, rest)) => match scheme.to_lowercase().trim_start_matches("jdbc:").split('+').next() {
            Some("postgres" | "postgresql") => url(rest),
            _ => Err(Malformed(EXPECTED_FORM)),
        },
        None if text.is_empty() => Err(Malformed(EXPECTED_FORM)),
        None => {
            let expected = if text.contains(';') { NO_SEMICOLONS } else { EXPECTED_FORM };
            let found = keywords(text).ok_or(Malformed(expected))?;
            // In lower case, Npgsql's form is one valid parameter, and a message about it would show the password.
            if found.iter().any(Keyword::swallows_others) {
                return Err(Malformed(NO_SEMICOLONS));
            }
            Ok(found.into_iter().map(|keyword| (keyword.name.to_owned(), keyword.value)).collect())
        }
    }
}

fn url(rest: &str) -> Result<Parameters, ConnectionStringError> {
    let (login, rest) = login_end(rest).map_or(("", rest), |at| (&rest[..at], &rest[at + 1..]));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, dbname) = rest.split_once('/').unwrap_or((rest, ""));
    if dbname.contains('@') && dbname.contains(['/', ':']) {
        return Err(Malformed(ESCAPE_PASSWORD));
    }
    let (hosts, ports): (Vec<&str>, Vec<&str>) = servers.split(',').map(host_and_port).unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let parts =
        [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", dbname)];
    let query = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let decoded = |(name, value): (&str, &str)| match name {
        // URL form encoders write a space as `+`, as in `-c+name=value`, so turn those back into spaces.
        "options" => (name.to_owned(), decode(&value.replace("-c+", "-c ").replace("+-", " -"))),
        _ => (decode(name), decode(value)),
    };
    Ok(parts.into_iter().chain(query).map(decoded).collect())
}

/// Returns the position of the `@` that separates the login from the host, if there is a login. A password may contain
/// `@`, `/`, `?` and `#`, and the query string may contain `@` too.
fn login_end(rest: &str) -> Option<usize> {
    let first = rest.find('@')?;
    if let Some((before_query, query)) = rest[..first].split_once('?') {
        let servers = before_query.split('/').next().unwrap_or_default();
        let is_server = |server| host_and_port(server).1.bytes().all(|byte| byte.is_ascii_digit());
        if query.contains('=') && servers.split(',').all(is_server) {
            return None;
        }
    }
    let servers_end = rest[first..].find(['/', '?']).map_or(rest.len(), |at| first + at);
    rest[..servers_end].rfind('@')
}

fn host_and_port(server: &str) -> (&str, &str) {
    match server.strip_prefix('[').and_then(|ipv6| ipv6.split_once(']')) {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

/// Returns the first schema of JDBC's `currentSchema`, which is a whole `search_path`.
pub(super) fn first_of_path(path: &str) -> String {
    let mut is_quoted = false;
    let entries = path.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let name = |entry: &str| match entry.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None if entry.contains('*') => entry.to_owned(),
        None => entry.to_ascii_lowercase(),
    };
    entries.map(str::trim).map(name).find(|name| !["", "$user"].contains(&&**name)).unwrap_or_default()
}

pub(crate) struct Keyword<'a> {
    name: &'a str,
    value: String,
    /// The parameter as it was written, with its quotes, its escapes and the spaces after it.
    pub(crate) source: &'a str,
}

impl Keyword<'_> {
    fn swallows_others(&self) -> bool {
        match self.name {
            "host" | "server" => self.value.contains(';'),
            "user" | "dbname" => self.value.to_lowercase().contains(";password="),
            _ => false,
        }
    }
}

pub(crate) fn keywords(mut text: &str) -> Option<Vec<Keyword<'_>>> {
    let mut parameters = Vec::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once('=')?;
        let name = name.trim_end();
        // GORM adds `TimeZone`. Other capitals are refused, because an ignored `Host` would lead to another server.
        let is_libpq_name =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        if !is_libpq_name && !name.eq_ignore_ascii_case("timezone") {
            return None;
        }
        let quoted = rest.trim_start().strip_prefix('\'');
        let (mut value, mut characters) = (String::new(), quoted.unwrap_or(rest.trim_start()).chars());
        loop {
            match (characters.next(), quoted.is_some()) {
                (Some('\\'), _) => value.push(characters.next()?),
                (None, true) => return None,
                (None, false) | (Some('\''), true) => break,
                (Some(space), false) if space.is_whitespace() => break,
                (Some(other), _) => value.push(other),
            }
        }

        let following = characters.as_str().trim_start();
        let source = text.strip_suffix(following)?;
        parameters.push(Keyword { name, value, source });
        text = following;
    }
    Some(parameters)
}
