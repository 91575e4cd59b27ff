//! `outbox-publisher migrate` and `await-schema`: create, adopt, repair or wait for the outbox tables of every source.

use std::time::Duration;

use database::{ConnectionString, Migration};
use outbox::{
    adopt::Table,
    internal::{self, Part, RepairedBridge, shell_word},
    shared::Schemas,
};
use secrecy::ExposeSecret;
use tokio::time::Instant;
use tokio_postgres::Client;

use crate::{
    error::Error,
    names, neighbours,
    output::{print_line, print_progress},
    settings::{Settings, SourceSettings},
};

const SCHEMA_POLL: Duration = Duration::from_millis(500);
const SCHEMA_WAIT: Duration = Duration::from_secs(300);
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

/// The bridge's mapping for a table that could be adopted.
const SIX_COLUMNS: &str = "--key aggregate_id --topic topic --payload payload --id id \
    --pending 'published_at is null' --order-by id --done 'published_at = now()'";
const QUALIFIED_TABLE: &str =
    "select format('%s.outbox', relnamespace::regnamespace) from pg_class where oid = 'outbox'::regclass";

const ANY_TABLE: &str =
    "`outbox-publisher bridge` can publish from a table of any name and shape; see its --help";
const SECOND_OUTBOX_FIX: &str = "To create a second outbox, omit --no-second-outbox, or \
    set migration.allowSecondOutbox in the Helm chart";

pub(crate) const HIDDEN_TABLE_FIX: &str =
    "if the application uses that role, give Brew another schema, or set the role's search_path";

pub(crate) const SEARCH_PATH_FIX: &str =
    "remove it, and use schema= for a new outbox; an installed outbox stays where it is";

/// The arguments of `outbox-publisher migrate`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct MigrateOptions {
    /// The name of a new outbox. Its records carry it in the `outbox-source` header. Defaults to the source's name.
    ///
    /// A number is appended to the default name, and to a tenant's name, if another outbox of the database has it.
    #[arg(long)]
    pub name: Option<String>,
    /// Take over an existing table `outbox (id, aggregate_id, topic, payload, created_at, published_at)`.
    ///
    /// First stop the program that has published this table until now. Writers can keep running, and are blocked for
    /// two seconds at most. If the command is interrupted, it can be run again.
    ///
    /// Without --writers-lock-first, this leaves the table alone, and prints a `bridge` command for it.
    #[arg(long)]
    pub adopt: bool,
    /// With --adopt, confirm that every writer locks an aggregate, such as its row, before it inserts that aggregate's
    /// event.
    ///
    /// Otherwise events can be published out of order. Hibernate, for example, inserts before it updates.
    #[arg(long, requires = "adopt")]
    pub writers_lock_first: bool,
    /// Also create the inbox tables, which a consumer needs.
    #[arg(long)]
    pub inbox: bool,
    /// With --inbox, create only the inbox. Use this for a service that consumes events but publishes none.
    #[arg(long, requires = "inbox", conflicts_with_all = ["adopt", "name"])]
    pub no_outbox: bool,
    /// Grant this role what the publisher needs. Use this if the publisher has another login than `migrate`.
    ///
    /// With upkeep.enabled, the role also becomes the owner of the table outbox, so that it can maintain the
    /// partitions. The previous owner must then be a member of the role.
    #[arg(long, value_name = "ROLE", conflicts_with = "no_outbox")]
    pub publisher_role: Option<String>,
    /// Grant this role what an application needs to append and accept events.
    #[arg(long, value_name = "ROLE")]
    pub app_role: Option<String>,
    /// Grant this role what inbox-receiver needs.
    #[arg(long, value_name = "ROLE")]
    pub receiver_role: Option<String>,
    /// Grant this role what brewctl and the console need in the inbox.
    ///
    /// To operate the outbox too, the role must be a member of the publisher's role.
    #[arg(long, value_name = "ROLE")]
    pub operator_role: Option<String>,
    /// Refuse to create an outbox beside one that no source names.
    #[arg(long, env = "BREW_NO_SECOND_OUTBOX", conflicts_with = "sql")]
    pub no_second_outbox: bool,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Print the migrations as one SQL script that is safe to run more than once. Does not connect to the database,
    /// but takes the schema from ?schema= in its URL.
    #[arg(long, conflicts_with_all = ["adopt", "dry_run"])]
    pub sql: bool,
}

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

async fn has_outbox(client: &Client) -> Result<bool, outbox::Error> {
    Ok(client.query_typed_one("select to_regclass('outbox_default') is not null", &[]).await?.try_get(0)?)
}

/// Returns the name that the outbox of the source `source` gets if it is new. A name that was `given` is changed only
/// for a tenant, because all tenants of a pattern get the same `--name`.
pub(crate) async fn new_outbox_name(
    client: &Client,
    source: &str,
    given: Option<&str>,
) -> Result<String, outbox::Error> {
    let wanted = given.map_or_else(|| names::derive(source), str::to_owned);
    let is_tenant = source.contains('/');
    if given.is_some() && !is_tenant || has_outbox(client).await? {
        return Ok(wanted);
    }
    Ok(names::unused(&wanted, &names::outboxes(client).await?))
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

/// Returns the options with which `bridge` selects the source `name`, and gives Brew's outbox a schema and its name.
/// Each option starts with a space.
async fn bridge_selection(
    client: &Client,
    settings: &Settings,
    name: &str,
    options: &MigrateOptions,
) -> Result<String, outbox::Error> {
    let needs_schema = schema(&settings.sources[name]).is_none() || outbox::has_foreign_table(client).await?;
    let flags = [
        ("--source", (settings.sources.len() > 1).then_some(name)),
        ("--schema", needs_schema.then_some("brew")),
        ("--name", options.name.as_deref()),
    ];
    Ok(flags
        .into_iter()
        .filter_map(|(flag, value)| Some(format!(" {flag} {}", shell_word(value?))))
        .collect())
}

/// Explains why an adoptable table was left alone. A trigger on Brew's table could lock the aggregate for its writer,
/// but two writers of two aggregates would then deadlock.
async fn unconfirmed_adoption(client: &Client, selection: &str) -> Result<String, outbox::Error> {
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
fn suggest(guess: &internal::Guess, selection: &str) -> String {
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

pub(crate) fn schema(source: &SourceSettings) -> Option<String> {
    source.url.expose_secret().parse::<ConnectionString>().ok()?.get("schema").map(str::to_owned)
}

/// Waits until the outbox of every source has this version's schema. Sources with a schema pattern, such as `tenant_*`,
/// are skipped. Otherwise one broken tenant would keep the publisher from starting for all tenants.
///
/// # Errors
/// Returns an error if the settings are invalid, or if a source's schema is not ready within five minutes.
pub async fn await_schema(settings: Settings) -> Result<(), Error> {
    settings.validate()?;
    // Any outbox name works here. `missing_migrations` compares only migration names, and these are the same for every
    // outbox.
    let migrations = outbox::migrations("any");
    for source in settings.sources.values().filter(|source| !source.is_pattern()) {
        let (session, started, mut logged) = (settings.direct_session(source), Instant::now(), String::new());
        loop {
            let query = async {
                outbox::missing_migrations(&outbox::internal::connect_for_relay(&session).await?, &migrations)
                    .await
            };
            let why = match query.await {
                Ok(missing) if missing.is_empty() => break,
                Ok(missing) => format!("missing migrations: {}", missing.join(", ")),
                Err(error) => telemetry::chain(&error),
            };
            if started.elapsed() > SCHEMA_WAIT {
                return Err(database::Error::NoSchema { why, waited_s: SCHEMA_WAIT.as_secs() }.into());
            }
            if why != logged {
                tracing::info!(why, "waiting for the database's schema");
                logged = why;
            }
            tokio::time::sleep(SCHEMA_POLL).await;
        }
    }
    Ok(())
}
