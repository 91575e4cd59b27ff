//! Checks a database URL before the driver sees it, because the driver's errors and warnings quote secrets.

use sea_orm::sqlx::postgres::PgConnectOptions;
use url::Url;

use crate::Error;

/// The query parameters that sqlx reads. It logs any other parameter with its value.
const PARAMETERS: [&str; 18] = [
    "application_name",
    "dbname",
    "host",
    "hostaddr",
    "options",
    "password",
    "port",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "ssl-mode",
    "ssl-root-cert",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslrootcert",
    "statement-cache-capacity",
    "user",
];

/// Returns `url` without the parameters that the driver would ignore.
pub(crate) fn checked(url: &str) -> Result<String, Error> {
    let mut url = Url::parse(url).map_err(|_| Error::Url)?;
    if !matches!(url.scheme(), "postgres" | "postgresql") || !url.has_authority() {
        return Err(Error::Url);
    }
    let is_known = |name: &str| PARAMETERS.contains(&name) || name.starts_with("options[");
    let (known, ignored): (Vec<_>, Vec<_>) =
        url.query_pairs().into_owned().partition(|(name, _)| is_known(name));
    for (parameter, _) in &ignored {
        if parameter.contains('@') {
            // An unescaped `?` has turned the rest of the password into a parameter name.
            return Err(Error::Url);
        }
        tracing::warn!(parameter, "ignoring an unsupported parameter in the database URL");
    }
    if !ignored.is_empty() {
        url.query_pairs_mut().clear().extend_pairs(known);
    }
    url.as_str().parse::<PgConnectOptions>().map_err(|_| Error::Url)?;
    Ok(url.into())
}
