//! Passes the servers' addresses to an application that uses Spring Boot.

use std::collections::BTreeMap;

use database::ConnectionString;
use reqwest::Url;

/// The variables from which Spring Boot takes its servers. Only one database host over TCP is translated.
pub fn spring_variables(database_url: &str, brokers: &str) -> BTreeMap<&'static str, String> {
    let mut variables = BTreeMap::from([("SPRING_KAFKA_BOOTSTRAP_SERVERS", brokers.to_owned())]);
    let Ok(database) = database_url.parse::<ConnectionString>() else { return variables };
    let Some(url) = jdbc_url(&database) else { return variables };

    variables.insert("SPRING_DATASOURCE_URL", url);
    for (name, parameter) in
        [("SPRING_DATASOURCE_USERNAME", "user"), ("SPRING_DATASOURCE_PASSWORD", "password")]
    {
        variables.extend(database.get(parameter).map(|value| (name, value.to_owned())));
    }
    variables
}

pub(crate) fn jdbc_url(database: &ConnectionString) -> Option<String> {
    let host = database.get("host").filter(|host| !host.contains(['/', ',']))?;
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let mut url =
        Url::parse(&format!("postgresql://{host}:{}", database.get("port").unwrap_or("5432"))).ok()?;
    url.path_segments_mut().ok()?.push(database.get("dbname").unwrap_or_default());

    for name in ["sslmode", "sslrootcert", "sslcert", "sslkey", "options"] {
        url.query_pairs_mut().extend_pairs(database.get(name).map(|value| (name, value)));
    }
    Some(format!("jdbc:{url}"))
}
