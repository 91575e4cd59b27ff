//! Finds and grants the privileges that a publisher's role needs.

use tokio_postgres::Client;

use super::{drift::OUTBOX, quoted, schema_sql};
use crate::Error;

/// Returns the query for the missing grants of `role`, which is an SQL expression.
fn missing_grants_sql(role: &str) -> String {
    include_str!("../../sql/missing_grants.sql")
        .replace(":role", role)
        .replace(":tables", &OUTBOX.names_sql("table"))
}

/// Returns a `GRANT` statement for each privilege that publishing needs and the current role lacks.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn missing_grants(client: &Client) -> Result<Vec<String>, Error> {
    let rows = client.query_typed(&missing_grants_sql("current_user"), &[]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}

/// Returns a script that grants `role` what it needs to publish the outbox of `url`. If `maintains` is true, that
/// includes the ownership that partition maintenance needs.
#[must_use]
pub fn grant_publisher_sql(role: &str, url: &str, maintains: bool) -> String {
    let body = format!(
        "\ndeclare\n    publisher name := {};\n    own_schema text := {};\n    maintains boolean := {maintains};\n{}",
        quoted(role),
        schema_sql(url),
        include_str!("../../sql/grant_publisher.sql")
            .replace(":missing_grants", &quoted(&missing_grants_sql("$1")))
    );
    format!("do {};\n", quoted(&body))
}

/// Runs the script from [`grant_publisher_sql`], and retries it while a table is in use.
///
/// # Errors
/// Returns an error if this login cannot grant a privilege. Nothing has changed then.
pub async fn grant_publisher(client: &Client, role: &str, url: &str, maintains: bool) -> Result<(), Error> {
    let sql = database::session::transaction_sql() + &grant_publisher_sql(role, url, maintains);
    super::retry_on_locks(|| client.batch_execute(&sql)).await
}
