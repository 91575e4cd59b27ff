//! Finds, compares and rewrites database URLs for other programs.

use crate::{ConnectionString, ConnectionStringError, connection_string::syntax::keywords};

/// The variable in which `brewctl dev` passes the URL of its own database, with Brew's schema.
pub const DEV_URL: &str = "BREW_DEV_URL";
/// Like [`DEV_URL`], with a comma-separated URL for each of its own databases.
pub const DEV_URLS: &str = "BREW_DEV_URLS";
/// The URL parameters that only Brew understands.
const BREW_PARAMETERS: [&str; 3] = ["schema=", "password_file=", "password_command="];

/// Returns `DATABASE_URL`. If that is a database of `brewctl dev`, adds Brew's schema. The variable itself lacks the
/// schema, because the application's driver would refuse it.
#[must_use]
pub fn url_from_environment() -> Option<String> {
    let url = std::env::var("DATABASE_URL").ok()?;
    let mut dev_urls = std::env::var(DEV_URL).into_iter().chain(dev_urls_from_environment());
    Some(dev_urls.find(|dev| plain_url(dev) == url).unwrap_or(url))
}

/// Returns the URLs in [`DEV_URLS`].
#[must_use]
pub fn dev_urls_from_environment() -> Vec<String> {
    std::env::var(DEV_URLS).unwrap_or_default().split_terminator(',').map(str::to_owned).collect()
}

/// Removes the parameters that an application's driver would refuse.
#[must_use]
pub fn plain_url(url: &str) -> String {
    let is_plain = |parameter: &&str| !BREW_PARAMETERS.iter().any(|name| parameter.starts_with(name));
    if let Some(found) = keywords(url.trim()) {
        let plain: String = found.iter().map(|keyword| keyword.source).filter(is_plain).collect();
        return plain.trim_end().to_owned();
    }

    let Some((base, query)) = url.rsplit_once('?') else { return url.to_owned() };
    let query = Vec::from_iter(query.split('&').filter(is_plain)).join("&");
    format!("{base}?{query}").trim_end_matches('?').to_owned()
}

/// Whether two URLs name one database in the same way. Their logins and schemas can differ.
#[must_use]
pub fn is_same_database(one: &str, other: &str) -> bool {
    let address = |url: &str| {
        let url: ConnectionString = url.parse().ok()?;
        let port = url.get("port").or(Some("5432"));
        let name = url.get("dbname").or(url.get("user"));
        Some([url.get("host"), url.get("hostaddr"), port, name].map(|part| part.map(str::to_owned)))
    };
    address(one).is_some_and(|one| Some(one) == address(other))
}

/// Rewrites a connection string for sqlx, which by itself ignores other drivers' parameters, such as `ssl`. The result
/// names only the first host.
pub fn sqlx_url(text: &str) -> Result<String, ConnectionStringError> {
    Ok(text.parse::<ConnectionString>()?.sqlx_url(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_url_lacks_only_brews_parameters() {
        for (url, plain) in [
            ("postgres://h/app", "postgres://h/app"),
            ("postgres://h/app?schema=brew", "postgres://h/app"),
            (
                "postgres://h/app?schema=brew&sslmode=require&password_file=/p",
                "postgres://h/app?sslmode=require",
            ),
            ("host=h schema=brew dbname=app", "host=h dbname=app"),
            (r"host=h password_command='cat \' /p' dbname=app", "host=h dbname=app"),
            ("password=it's schema='brew'", "password=it's"),
            (r"password='a schema=b' password_file=/a\ b", "password='a schema=b'"),
        ] {
            assert_eq!(plain_url(url), plain);
        }
    }
}
