//! `outbox-publisher migrate` and `await-schema`: create, adopt, repair or wait for the outbox tables of every source.

mod adoption;
mod args;

use std::time::Duration;

use database::{ConnectionString, Migration};
use outbox::{
    adopt::Table,
    internal::{self, Part, RepairedBridge},
    shared::Schemas,
};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use crate::{
    error::Error,
    names::{self, has_outbox, new_outbox_name},
    neighbours,
    output::{print_line, print_progress},
    settings::{Settings, SourceSettings, schema},
};
use adoption::{bridge_selection, suggest, unconfirmed_adoption};
pub use args::MigrateOptions;

/// A frozen `migrate` loses its lock after this time.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// A warning that writers must not assign ids themselves. `migrate --adopt` always prints it, because the command
/// cannot detect how the table's writers get their ids.
const ID_WARNING: &str = "writers must leave `id` to the column's default. A writer that calls nextval first, as JPA's \
    GenerationType.SEQUENCE does, is not supported: its events would be sent late and out of order";

/// An installed inbox is upgraded and repaired even without `--inbox`, if it is this login's.
const OWNS_INBOX: &str = "
    select exists (select from pg_class
                    where oid = to_regclass('processed_outbox_ids') and pg_has_role(relowner, 'usage'))
           or exists (select from pg_proc where oid = to_regproc('inbox_accept') and pg_has_role(proowner, 'usage'))";

const ANY_TABLE: &str =
    "`outbox-publisher bridge` can publish from a table of any name and shape; see its --help";
const SECOND_OUTBOX_FIX: &str = "To create a second outbox, omit --no-second-outbox, or \
    set migration.allowSecondOutbox in the Helm chart";

pub(crate) const HIDDEN_TABLE_FIX: &str =
    "if the application uses that role, give Brew another schema, or set the role's search_path";

pub(crate) const SEARCH_PATH_FIX: &str =
    "remove it, and use schema= for a new outbox; an installed outbox stays where it is";

/// The script that grants one role its privileges.
struct Grant {
    sql: String,
    effect: String,
}

impl MigrateOptions {
    fn grants(&self, settings: &Settings, url: &str) -> Vec<Grant> {
        let publisher = self.publisher_role.as_ref().map(|role| Grant {
            sql: internal::grant_publisher_sql(role, url, settings.upkeep.enabled),
            effect: format!("the role {role} can publish"),
        });
        let grant = |job, role: &Option<String>| {
            role.as_ref().map(|role| Grant {
                sql: internal::grant_role_sql(role, job, url, !self.no_outbox),
                effect: format!("the role {role} has the {job}'s privileges"),
            })
        };

        let others = [
            grant("app", &self.app_role),
            grant("receiver", &self.receiver_role),
            grant("operator", &self.operator_role),
        ];
        publisher.into_iter().chain(others.into_iter().flatten()).collect()
    }

    fn migrations(&self, outbox_name: &str, has_inbox: bool) -> Vec<Migration> {
        let mut all = if self.no_outbox { Vec::new() } else { outbox::migrations(outbox_name) };
        all.extend(inbox::migrations().into_iter().filter(|_| self.inbox || has_inbox));
        all
    }
}

/// Runs `outbox-publisher migrate`.
///
/// # Errors
/// Returns an error if the settings are invalid, a table cannot be adopted, or a query fails.
pub async fn migrate_with(settings: Settings, options: &MigrateOptions) -> Result<(), Error> {
    for (name, source) in &settings.sources {
        let url = source.url.expose_secret().parse::<ConnectionString>();
        if url.is_ok_and(|url| url.get("search_path").is_some() && url.get("schema").is_none()) {
            print_progress(format_args!(
                "{name}: warning: the URL parameter search_path is ignored; {SEARCH_PATH_FIX}"
            ));
        }
    }

    if options.sql {
        let first = settings.sources.first_key_value();
        if let Some((name, _)) = first.filter(|(_, source)| source.is_pattern()) {
            return Err(Error::of_source(name, "--sql needs one schema, not a pattern"));
        }
        let source = first.map_or(crate::settings::DEFAULT_SOURCE, |(name, _)| name);
        let migrations =
            options.migrations(&options.name.clone().unwrap_or_else(|| names::derive(source)), false);
        let url = first.map_or("", |(_, source)| source.url.expose_secret());
        print_line(internal::install_sql_for_url(&migrations, url));
        options.grants(&settings, url).iter().for_each(|grant| print_line(&grant.sql));
        return Ok(());
    }
    settings.validate()?;
    let settings = settings.expand_patterns(Schemas::All).await?;
    if settings.sources.is_empty() {
        print_line(format_args!("no schema matches the pattern; create the schema first"));
    }
    // Continue after a failure, so that one broken outbox does not prevent the others from being migrated.
    let mut failures = Vec::new();
    for (name, source) in &settings.sources {
        match migrate_source(&settings, name, source, options).await {
            Ok(refusal) => failures.extend(refusal.map(|why| (name, why))),
            Err(error) => failures.push((name, telemetry::chain(&error))),
        }
    }
    let Some(((name, why), others)) = failures.split_first() else { return Ok(()) };
    let others: String = others.iter().map(|(name, why)| format!("\nsources.{name}: {why}")).collect();
    Err(Error::of_source(name, &format!("{why}{others}")))
}

/// Migrates one source's outbox, after adopting its existing table if `--adopt` is given. Returns the reason if it
/// refuses to adopt the table or to create a second outbox.
async fn migrate_source(
    settings: &Settings,
    name: &str,
    source: &SourceSettings,
    options: &MigrateOptions,
) -> Result<Option<String>, outbox::Error> {
    let url = settings.direct_session(source).url;
    let mut client = outbox::internal::connect_for_command(&url).await?;
    if !options.dry_run {
        await_other_commands(&client).await?;
    }
    if !options.no_outbox {
        warn_of_hidden_tables(&client, source).await?;
        if let Some(objection) = second_outbox(&client, settings, name).await? {
            if options.no_second_outbox {
                return Ok(Some(format!("{objection}. {SECOND_OUTBOX_FIX}")));
            }
            print_line(format_args!("{name}: warning: {objection}"));
        }
    }
    let outbox_name = new_outbox_name(&client, name, options.name.as_deref()).await?;
    let migrations =
        options.migrations(&outbox_name, client.query_typed_one(OWNS_INBOX, &[]).await?.try_get(0)?);
    if options.adopt {
        let found = match options.writers_lock_first && !options.dry_run {
            true => outbox::adopt::adopt(&client, &outbox_name).await?,
            false => outbox::adopt::inspect(&client).await?,
        };
        let selection = bridge_selection(&client, settings, name, options).await?;
        match found {
            Table::Unsuitable(mut differences) => {
                let guesses = internal::guesses(&mut client).await?;
                differences.extend(guesses.iter().map(|guess| suggest(guess, &selection)));
                differences.extend(guesses.is_empty().then(|| ANY_TABLE.to_owned()));
                return Ok(Some(format!(
                    "the table outbox cannot be adopted:\n  {}",
                    differences.join("\n  ")
                )));
            }
            Table::Adoptable { .. } if !options.writers_lock_first => {
                return Ok(Some(unconfirmed_adoption(&client, &selection).await?));
            }
            Table::Adoptable { rows, pending, .. } => {
                let verb = if options.dry_run { "would adopt" } else { "adopted" };
                print_line(format_args!(
                    "{name}: {verb} {rows} rows, {pending} of them pending; the old table is kept as \
                     outbox_before_adoption\n{name}: {ID_WARNING}"
                ));
            }
            _ => print_line(format_args!("{name}: the outbox is already Brew's")),
        }
    }
    let mut drift = internal::drift(&client).await?;
    drift.retain(|drift| !drift.object.starts_with("migration "));
    let missing = outbox::missing_migrations(&client, &migrations).await?;
    if options.dry_run {
        print_line(format_args!("{name}: would apply {} migration(s)", missing.len()));
        drift.iter().for_each(|drift| print_line(format_args!("{name}: {drift}; fix: {}", drift.fix)));
        return Ok(None);
    }
    let schema = internal::own_schema(&client, &url).await?;
    let creates_outbox = !options.no_outbox && drift.is_empty() && !has_outbox(&client).await?;
    outbox::install(&client, &migrations, schema.as_deref()).await?;
    if creates_outbox {
        print_line(format_args!("{name}: created the outbox {outbox_name}"));
    }
    if !missing.is_empty() {
        print_line(format_args!("{name}: applied {} migration(s)", missing.len()));
    }
    for Grant { sql, effect } in options.grants(settings, &url) {
        internal::run_grants(&client, &sql).await?;
        print_line(format_args!("{name}: {effect}"));
    }
    repair_bridges(&mut client, name).await?;
    let remaining = internal::drift(&client).await?;
    for repaired in drift.iter().filter(|drift| drift.part != Part::Bridge && !remaining.contains(drift)) {
        print_line(format_args!("{name}: repaired: {repaired}"));
    }
    for drift in &remaining {
        print_line(format_args!("{name}: warning: {drift}; fix: {}", drift.fix));
    }
    print_line(match remaining.len() {
        0 => format!("{name}: the schema is up to date"),
        count => format!("{name}: the migrations are applied, but {count} difference(s) remain"),
    });
    Ok(None)
}

/// Describes the risk if the source `name` is about to get an outbox beside one that no source names.
async fn second_outbox(
    client: &Client,
    settings: &Settings,
    name: &str,
) -> Result<Option<String>, outbox::Error> {
    let is_tenant = name.contains('/');
    if is_tenant || has_outbox(client).await? {
        return Ok(None);
    }

    let schemas = neighbours::schemas(client, settings, &settings.sources[name]).await?;
    Ok((!schemas.is_empty()).then(|| {
        format!(
            "this database already has an outbox (schema: {:.200}), and this URL leads to another one. The URL's \
             ?schema= must name the schema that your application writes to",
            schemas.join(", ")
        )
    }))
}

/// Takes a lock for the rest of the session, because the choice of a name and an adoption span several transactions.
/// Behind a pooler, only each transaction can take a lock.
async fn await_other_commands(client: &Client) -> Result<(), outbox::Error> {
    if outbox::is_direct(client).await? {
        internal::limit_silence(client, MAX_SILENCE).await?;
        client.batch_execute("select pg_advisory_lock(hashtext('brew_migrate'), 0)").await?;
    }
    Ok(())
}

/// A bridge that cannot be repaired is only reported, so that it does not stop a deployment. `doctor` still fails.
async fn repair_bridges(client: &mut Client, name: &str) -> Result<(), outbox::Error> {
    for RepairedBridge { table, problem, result } in internal::repair_bridges(client).await? {
        print_line(match result {
            Ok(_) => format!("{name}: repaired the bridge of {table}: {problem}"),
            Err(error) => format!(
                "{name}: warning: cannot repair the bridge of {table}: {}; use a login that owns both the table and \
                 the outbox",
                telemetry::chain(&error)
            ),
        });
    }
    Ok(())
}

/// Prints a warning for each hidden application table. A table is hidden if a Brew table with the same name comes
/// earlier in a role's search path. Brew's schema is taken from the URL of `source`, and need not exist yet.
pub(crate) async fn warn_of_hidden_tables(
    client: &Client,
    source: &SourceSettings,
) -> Result<(), outbox::Error> {
    let Some(schema) = schema(source) else { return Ok(()) };
    for hidden in outbox::hidden_tables(client, &schema).await? {
        print_line(format_args!("warning: {hidden}; {HIDDEN_TABLE_FIX}"));
    }
    Ok(())
}
