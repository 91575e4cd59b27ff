//! Lists an outbox's bridges, and compares each one with the functions that its stored mapping generates.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use tokio_postgres::{
    Client, Row,
    types::{Json, Type},
};

use super::{
    Mapping,
    definition::Definition,
    mapping::READS_CLOCK,
    review::{Review, sends_object_id},
    script::{self, Purpose},
};
use crate::{
    Error,
    install::expected::MIGRATE,
    quote::{quoted, shell_word},
};

const BRIDGE_AGAIN: &str =
    "run `outbox-publisher bridge` again for this table, or remove the bridge with --remove";

pub(super) const CORRECT_PENDING: &str = "run `outbox-publisher bridge` again with another --pending, and then with \
    --repair; if the writers set that column, drop its default instead";

const HAS_OTHER_OWNER: &str = "the table has a new owner, but the trigger still runs as the old one";
const CANNOT_APPEND: &str = "its owner lacks privileges on the outbox, so writers fail at commit";

/// The type category of each column, by the column's name.
type Columns = BTreeMap<String, String>;

/// The JSON that `describe.sql` stores as the SQL comment on a bridge's trigger function.
#[derive(Deserialize)]
struct Description {
    table: String,
    columns: Columns,
}

#[derive(Deserialize)]
struct InstalledFunction {
    body: String,
    is_definer: bool,
    settings: Vec<String>,
    has_same_owner: bool,
}

/// The state of one bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The source table's quoted name, with its schema.
    pub table: String,
    /// The reason why the bridge must be created again, if there is one.
    pub problem: Option<String>,
    #[serde(skip)]
    pub(crate) fix: String,
    #[serde(skip)]
    pub(super) function: String,
    #[serde(skip)]
    pub(super) mapping: Option<Mapping>,
}

/// Something that is wrong with a bridge.
pub(super) struct Problem {
    found: String,
    fix: String,
}

impl Problem {
    fn new(found: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { found: found.into(), fix: fix.into() }
    }
}

/// A bridge as the catalogs describe it.
pub(super) struct Found {
    /// The trigger function's name.
    pub(super) name: String,
    schema: String,
    /// The table that has the trigger, if any.
    pub(super) attached_to: Option<String>,
    pub(super) definition: Option<Definition>,
    description: Option<Description>,
    /// The installed functions, by their suffix.
    functions: BTreeMap<String, InstalledFunction>,
    /// The row of `list.sql`.
    row: Row,
}

/// Lists the bridges of the outbox, and checks each one's functions, trigger, privileges and columns. Never reads
/// a source table.
pub async fn bridges(client: &Client) -> Result<Vec<Status>, Error> {
    let all = list(client).await?;
    let mut statuses = Vec::new();
    for found in all.iter().filter(|found| !found.is_superseded(&all)) {
        let problem = found.problem(client).await?;
        statuses.push(Status {
            table: found.table(),
            function: found.function(),
            mapping: found.definition.as_ref().map(|definition| definition.mapping.clone()),
            fix: problem.as_ref().map(|problem| problem.fix.clone()).unwrap_or_default(),
            problem: problem.map(|problem| problem.found),
        });
    }
    Ok(statuses)
}

pub(super) async fn list(client: &Client) -> Result<Vec<Found>, Error> {
    // Most outboxes have no bridge, and this query is far cheaper to plan.
    let any = "select from pg_proc where proname between 'bridge_' and 'bridgf' limit 1";
    if client.query_typed(any, &[]).await?.is_empty() {
        return Ok(Vec::new());
    }
    let sql =
        include_str!("../../sql/bridge/list.sql").replace(":is_current", &script::trigger_is_current_sql());
    client.query_typed(&sql, &[]).await?.into_iter().map(Found::from_row).collect()
}

impl Found {
    fn from_row(row: Row) -> Result<Self, Error> {
        let Json(functions): Json<BTreeMap<String, InstalledFunction>> = row.try_get("functions")?;
        let body = |suffix: &str| functions.get(suffix).map_or("", |function| function.body.as_str());
        let comment: Option<&str> = row.try_get("comment")?;
        Ok(Self {
            name: row.try_get("name")?,
            schema: row.try_get("schema")?,
            attached_to: row.try_get("table")?,
            definition: Definition::parse(body(""))
                .or_else(|| Definition::parse_version_1(body("_map"), body("_copy"))),
            description: comment.and_then(|json| serde_json::from_str(json).ok()),
            functions,
            row,
        })
    }

    pub(super) fn function(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// The name of the table for which the functions were generated.
    pub(super) fn generated_for(&self) -> Option<&str> {
        let described = self.description.as_ref().map(|description| &description.table);
        self.definition.as_ref().map(|definition| &definition.table).or(described).map(String::as_str)
    }

    pub(super) fn table(&self) -> String {
        self.attached_to.as_deref().or(self.generated_for()).map_or_else(|| self.function(), str::to_owned)
    }

    /// Whether these functions have lost their trigger, and another bridge now serves their table.
    fn is_superseded(&self, all: &[Self]) -> bool {
        self.attached_to.is_none() && all.iter().any(|other| other.attached_to == Some(self.table()))
    }

    fn is(&self, column: &str) -> Result<bool, Error> {
        Ok(self.row.try_get(column)?)
    }

    async fn problem(&self, client: &Client) -> Result<Option<Problem>, Error> {
        if let Some(problem) = self.problem_for_operator(client).await? {
            return Ok(Some(problem));
        }
        if let Some(definition) = &self.definition
            && definition.mapping.reads_clock(client).await?
        {
            let fix = "run `outbox-publisher bridge` again with a --pending that does not read the time";
            return Ok(Some(Problem::new(format!("its --pending {READS_CLOCK}"), fix)));
        }
        if let Some(found) = self.problem_for_migrate()? {
            return Ok(Some(Problem::new(found, MIGRATE)));
        }
        self.problem_of_mapping(client).await
    }

    async fn problem_of_mapping(&self, client: &Client) -> Result<Option<Problem>, Error> {
        let Some(Definition { table, mapping, .. }) = &self.definition else { return Ok(None) };
        let review = Review::of(client, table, &mapping.payload, mapping.pending()).await?;
        if let Some(column) = &review.object_column {
            return Ok(Some(Problem::new(format!("its {}", sends_object_id(column)), BRIDGE_AGAIN)));
        }

        // Any event suggests that the writers override the default.
        let Some(found) = review.unpublished_rows() else { return Ok(None) };
        let has_events = !client.query_typed("select from outbox limit 1", &[]).await?.is_empty();
        Ok((!has_events).then(|| Problem::new(found, CORRECT_PENDING)))
    }

    /// Returns a problem that `migrate` must not repair, because the mapping no longer fits or events may be lost.
    pub(super) async fn problem_for_operator(&self, client: &Client) -> Result<Option<Problem>, Error> {
        let Some(table) = &self.attached_to else {
            return self.unbridged(client, "its trigger is missing").await.map(Some);
        };
        if self.is("is_disabled")? {
            let fix = if self.definition.is_some() { repair_command(table) } else { BRIDGE_AGAIN.to_owned() };
            return Ok(Some(Problem::new(self.not_published("its trigger is disabled"), fix)));
        }
        if let Some(old) = self.generated_for().filter(|old| old != table) {
            if self.owns_named_table(client).await?.is_some() {
                let cause = format!("the table was renamed from {old}, and the new {old} has no bridge");
                let Problem { found, fix } = self.unbridged(client, &cause).await?;
                let keep = repair_command(table);
                return Ok(Some(Problem::new(
                    found,
                    format!("if {old} is unrelated, use `{keep}`; otherwise {fix}"),
                )));
            }
            if !self.is("is_trusted")? {
                let found = format!("it was created for {old}, which had another owner");
                return Ok(Some(Problem::new(found, BRIDGE_AGAIN)));
            }
        }
        if self.is("lacks_policy")? {
            let found = "row-level security on the outbox refuses its rows, so writers fail at commit";
            let fix = format!("let the owner of {table} insert into {}.outbox with a policy", self.schema);
            return Ok(Some(Problem::new(found, fix)));
        }
        // A role that may create functions in this schema could have forged the bridge, to be granted access.
        if self.is("can_create")? && !self.is("can_append")? && self.definition.is_some() {
            let fix = format!("if this bridge is yours, run: {}", repair_command(table));
            return Ok(Some(Problem::new(CANNOT_APPEND, fix)));
        }
        let Json(current): Json<Columns> = self.row.try_get("columns")?;
        let mut mapped = self.description.iter().flat_map(|description| &description.columns);
        let found = if self.is("has_children")? {
            "other tables inherit from it, and their rows are not published".to_owned()
        } else if let Some((name, _)) = mapped.find(|(name, category)| current.get(*name) != Some(category)) {
            format!("its mapping uses the column {name}, which is missing or has another type")
        } else if self.definition.is_none() {
            "its functions were changed, and its mapping cannot be read from them".to_owned()
        } else if self.is("would_gain_privileges")? {
            // The old owner controls the mapping and the functions that it calls.
            let fix = format!(
                "if the old owner's mapping may run as the new owner, run: {}",
                repair_command(table)
            );
            return Ok(Some(Problem::new(HAS_OTHER_OWNER, fix)));
        } else if self.is("was_disabled")? {
            let found =
                format!("its trigger was disabled for a time, and now skips replica sessions{}", self.loss());
            return Ok(Some(Problem::new(found, repair_command(table))));
        } else {
            return Ok(None);
        };
        Ok(Some(Problem::new(found, BRIDGE_AGAIN)))
    }

    /// Describes a bridge whose table has no trigger, or no longer exists.
    async fn unbridged(&self, client: &Client, cause: &str) -> Result<Problem, Error> {
        let table = self.generated_for().map_or_else(|| self.function(), str::to_owned);
        let fix = match (self.owns_named_table(client).await?, &self.definition) {
            (Some(true), Some(_)) => format!("run: {}", repair_command(&table)),
            (Some(_), _) => "run `outbox-publisher bridge` again for this table".to_owned(),
            (None, _) => format!(
                "bridge the table that replaces it; if there is none, run: outbox-publisher bridge --table {} --remove",
                shell_word(&table)
            ),
        };
        Ok(Problem::new(self.not_published(cause), fix))
    }

    fn not_published(&self, cause: &str) -> String {
        format!("{cause}, so new rows are not published{}", self.loss())
    }

    /// Without `--done`, nothing tells which rows the trigger has missed.
    fn loss(&self) -> &'static str {
        match self.definition.as_ref().is_some_and(|found| found.mapping.done.is_some()) {
            true => "; a repair publishes the rows that are still pending",
            false => "; the rows that it has missed cannot be recovered, unless you insert them again",
        }
    }

    /// Whether the functions' owner has the privileges of the owner of the table for which they were generated. Only
    /// then may the stored mapping run as that owner. Returns `None` if no unbridged table has that name.
    pub(super) async fn owns_named_table(&self, client: &Client) -> Result<Option<bool>, Error> {
        // If the schemas of both the outbox and the table were renamed, the old name belongs to another tenant.
        let is_in_same_schema =
            |attached: &str, old: &str| attached.split('.').next() == old.split('.').next();
        if let Some(definition) = &self.definition
            && definition.schema != self.schema
            && !self.attached_to.as_ref().is_some_and(|table| is_in_same_schema(table, &definition.table))
        {
            return Ok(None);
        }
        let owner: u32 = self.row.try_get("owner")?;
        let sql = include_str!("../../sql/bridge/named_table.sql");
        let rows =
            client.query_typed(sql, &[(&self.generated_for(), Type::TEXT), (&owner, Type::OID)]).await?;
        Ok(rows.first().map(|row| row.try_get("is_owned")).transpose()?)
    }

    /// Returns a problem that generating the bridge again from its stored mapping removes.
    pub(super) fn problem_for_migrate(&self) -> Result<Option<String>, Error> {
        let Some(definition) = &self.definition else { return Ok(None) };
        if self.attached_to.as_ref() != Some(&definition.table) {
            return Ok(Some(format!(
                "the table was renamed from {}, so new rows are parked",
                definition.table
            )));
        }
        let is_current =
            self.is("is_current")? && self.description.is_some() && self.has_functions_of(definition);
        let is_outdated = !is_current && !definition.is_of_later_release();
        let problems = [
            (self.is("has_other_owner")?, HAS_OTHER_OWNER),
            (!self.is("can_append")?, CANNOT_APPEND),
            (
                is_outdated,
                "its trigger or its functions differ from what this version generates for this schema",
            ),
        ];
        Ok(problems.into_iter().find_map(|(applies, problem)| applies.then(|| problem.to_owned())))
    }

    fn has_functions_of(&self, definition: &Definition) -> bool {
        // Postgres changes the case and the quotes of a setting, and a migration tool may change white space.
        let plain = |setting: &str| setting.to_lowercase().replace([' ', '\'', '"'], "");
        script::functions(definition, &self.schema, &self.name, Purpose::Install).iter().all(|expected| {
            self.functions.get(expected.suffix).is_some_and(|actual| {
                actual.has_same_owner
                    && actual.is_definer == expected.is_definer
                    && actual.body.split_whitespace().eq(expected.body.split_whitespace())
                    && actual
                        .settings
                        .iter()
                        .map(|one| plain(one))
                        .eq(expected.settings.iter().map(|one| plain(one)))
            })
        })
    }
}

pub(super) fn repair_command(table: &str) -> String {
    format!("outbox-publisher bridge --table {} --repair", shell_word(table))
}

/// Counts the pending rows of the source table of the bridge `function`, up to 10,000. Zero disables the `timeout`.
pub(super) async fn count_pending(
    client: &mut Client,
    function: &str,
    timeout: Duration,
) -> Result<i64, Error> {
    // The table's owner can replace this function. Call it only while it runs as that owner, and undo its effects.
    let count = format!(
        "select case when strpos(pg_get_functiondef({}::regproc), E'\\n LANGUAGE plpgsql\\n SECURITY DEFINER\\n') > 0
                     and (select prosecdef from pg_proc where oid = {0}::regproc) then {function}_pending() end",
        quoted(&format!("{function}_pending"))
    );
    let tx = database::session::begin(client).await?;
    let limits =
        format!("set local transaction read only; set local statement_timeout = {}", timeout.as_millis());
    tx.batch_execute(&limits).await?;
    let pending = tx.query_typed_one(&count, &[]).await?.try_get(0)?;
    tx.rollback().await?;
    Ok(pending)
}
