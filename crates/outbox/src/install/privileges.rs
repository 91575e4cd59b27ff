//! Finds and grants the privileges that the roles of a deployment need.

use tokio_postgres::Client;

use super::{expected::OUTBOX, schema_sql};
use crate::{Error, quote::quoted};

/// Returns the query for the missing grants of `role`, which is an SQL expression.
fn missing_grants_sql(role: &str) -> String {
    include_str!("../../sql/missing_grants.sql")
        .replace(":role", role)
        .replace(":tables", &OUTBOX.names_sql("table"))
}

/// Returns a `GRANT` statement for each privilege that publishing needs and the current role lacks.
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

/// Returns a script that grants `role` what the `job` needs, which is `app`, `receiver` or `operator`. Unless
/// `with_outbox` is true, it covers only the inbox.
#[must_use]
pub fn grant_role_sql(role: &str, job: &str, url: &str, with_outbox: bool) -> String {
    let body = format!(
        "\ndeclare\n    grantee name := {};\n    job text := {};\n    own_schema text := {};\n    \
         with_outbox boolean := {with_outbox};\n{}",
        quoted(role),
        quoted(job),
        schema_sql(url),
        include_str!("../../sql/grant_role.sql")
    );
    format!("do {};\n", quoted(&body))
}

/// Returns a script that makes `outbox_role` the owner of the outbox tables. The script also grants `service_role` the
/// privileges that a service needs. These include no DDL rights.
#[must_use]
pub fn grant_roles_sql(service_role: &str, outbox_role: &str) -> String {
    format!(
        "set local brew.service_role = {}; set local brew.outbox_role = {};\n{}",
        quoted(service_role),
        quoted(outbox_role),
        include_str!("../../sql/grant_roles.sql")
    )
}

/// Runs a script of grants, and retries it while a table is in use.
///
/// # Errors
/// Returns an error if this login cannot grant a privilege. Nothing has changed then.
pub async fn run_grants(client: &Client, script: &str) -> Result<(), Error> {
    let sql = database::session::transaction_sql() + script;
    super::retry_on_locks(client, || client.batch_execute(&sql)).await
}
