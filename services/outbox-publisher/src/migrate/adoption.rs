//! The advice of `migrate --adopt` for a table that it does not adopt.

use outbox::{
    bridge::{Guess, guesses},
    shell_word,
};
use tokio_postgres::Client;

use super::args::Args;
use crate::settings::Settings;

/// The bridge's mapping for a table that could be adopted.
const SIX_COLUMNS: &str = "--key aggregate_id --topic topic --payload payload --id id \
    --pending 'published_at is null' --order-by id --done 'published_at = now()'";
const QUALIFIED_TABLE: &str =
    "select format('%s.outbox', relnamespace::regnamespace) from pg_class where oid = 'outbox'::regclass";

const ANY_TABLE: &str =
    "`outbox-publisher bridge` can publish from a table of any name and shape; see its --help";

/// Returns the options with which `bridge` selects the source `name`, and gives Brew's outbox a schema and its name.
/// Each option starts with a space.
pub(super) async fn bridge_selection(
    client: &Client,
    settings: &Settings,
    name: &str,
    args: &Args,
) -> Result<String, outbox::Error> {
    let needs_schema =
        settings.sources[name].schema().is_none() || outbox::install::has_foreign_table(client).await?;
    let flags = [
        ("--source", (settings.sources.len() > 1).then_some(name)),
        ("--schema", needs_schema.then_some("brew")),
        ("--name", args.name.as_deref()),
    ];
    Ok(flags
        .into_iter()
        .filter_map(|(flag, value)| Some(format!(" {flag} {}", shell_word(value?))))
        .collect())
}

/// Lists the `differences` that prevent an adoption, and suggests a bridge instead.
pub(super) async fn unsuitable_table(
    client: &mut Client,
    mut differences: Vec<String>,
    selection: &str,
) -> Result<String, outbox::Error> {
    let guesses = guesses(client).await?;
    differences.extend(guesses.iter().map(|guess| suggest(guess, selection)));
    differences.extend(guesses.is_empty().then(|| ANY_TABLE.to_owned()));
    Ok(format!("the table outbox cannot be adopted:\n  {}", differences.join("\n  ")))
}

/// Explains why an adoptable table was left alone. A trigger on Brew's table could lock the aggregate for its writer,
/// but two writers of two aggregates would then deadlock.
pub(super) async fn unconfirmed_adoption(client: &Client, selection: &str) -> Result<String, outbox::Error> {
    let table: String = client.query_typed_one(QUALIFIED_TABLE, &[]).await?.try_get(0)?;
    Ok(format!(
        "the table outbox was not adopted, because that could reorder its events:\n  \
         an adopted table is published in the order of its inserts, which is wrong if a writer inserts its event \
         before it locks the aggregate, as Hibernate does\n  \
         a bridge publishes in commit order; preview it with this command, then stop the old relay and omit \
         --dry-run:\n    \
         outbox-publisher bridge --table {} {SIX_COLUMNS}{selection} --dry-run\n  \
         if every writer locks first, you can adopt the table instead, with --adopt --writers-lock-first",
        shell_word(&table)
    ))
}

/// Returns a message that suggests a `bridge` command, quoted for a POSIX shell.
fn suggest(guess: &Guess, selection: &str) -> String {
    let unused = match guess.unused_columns.join(", ") {
        columns if columns.is_empty() => columns,
        columns => format!("the guess ignores {columns}; extend --pending if one of them excludes a row\n  "),
    };
    format!(
        "{unused}a bridge can publish from a table of any shape; check these guessed values, and run:\n    \
         outbox-publisher bridge {}{selection} --dry-run",
        guess.arguments.iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(" ")
    )
}
