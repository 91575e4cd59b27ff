//! `migrate`: creates, upgrades, adopts or repairs the outbox tables of every source.

mod adoption;
mod args;

use std::{fmt::Display, time::Duration};

use database::{ConnectionString, Migration};
use outbox::{
    admin::finding::Advice,
    bridge::RepairedBridge,
    drift::Part,
    install::{self, adopt},
};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use crate::{
    names::{self, has_outbox, new_outbox_name},
    neighbours,
    old_relay::{self, Layouts},
    progress,
    settings::{DEFAULT_SOURCE, Settings, SourceSettings},
};
pub use args::Args;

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

const SECOND_OUTBOX_FIX: &str = "To create a second outbox, omit --no-second-outbox, or \
    set migration.allowSecondOutbox in the Helm chart";

pub(crate) const HIDDEN_TABLE_FIX: &str =
    "if the application uses that role, give Brew another schema, or set the role's search_path";

pub(crate) const SEARCH_PATH_FIX: &str =
    "remove it, and use schema= for a new outbox; an installed outbox stays where it is";

/// The result of `migrate`. A program prints the fields in this order.
#[derive(Debug, Default)]
pub struct Report {
    /// Warnings about the settings, for standard error.
    pub warnings: Vec<String>,
    /// The script of `--sql`.
    pub script: Option<String>,
    /// The changes to each outbox, and the drift that remains.
    pub results: Vec<Advice>,
    /// Why the command has failed, with one paragraph for each source that was not migrated.
    pub failure: Option<Advice>,
}

/// Runs `migrate`. With many outboxes, it calls `on_progress` from time to time.
pub async fn run(settings: Settings, args: &Args, on_progress: impl Fn(String) + Sync) -> Report {
    let mut report = Report::default();
    for (name, source) in &settings.sources {
        let url = source.url.expose_secret().parse::<ConnectionString>();
        if url.is_ok_and(|url| url.get("search_path").is_some() && url.get("schema").is_none()) {
            let warning =
                format!("{name}: warning: the URL parameter search_path is ignored; {SEARCH_PATH_FIX}");
            report.warnings.push(warning);
        }
    }

    if args.sql {
        match script(&settings, args) {
            Ok(script) => report.script = Some(script),
            Err(why) => report.failure = Some(why.into()),
        }
        return report;
    }
    let settings = match settings.expand_patterns().await {
        Ok(settings) => settings,
        Err(error) => return Report { failure: Some(telemetry::chain(&error).into()), ..report },
    };
    if settings.sources.is_empty() {
        report.results.push("no schema matches the pattern; create the schema first".into());
    }

    // Continue after a failure, so that one broken outbox does not prevent the others from being migrated.
    let mut failures = Vec::new();
    for (position, name) in settings.sources.keys().enumerate() {
        let mut migrator = Migrator { settings: &settings, args, name, results: &mut report.results };
        let failure = migrator.migrate().await.unwrap_or_else(|error| Some(telemetry::chain(&error)));
        failures.extend(failure.map(|why| format!("sources.{name}: {why}")));
        progress::report("finished", position + 1, settings.sources.len(), &on_progress);
    }
    report.failure = (!failures.is_empty()).then(|| failures.join("\n").into());
    report
}

/// Returns the script for the first source.
fn script(settings: &Settings, args: &Args) -> Result<String, String> {
    let first = settings.sources.first_key_value();
    if let Some((name, _)) = first.filter(|(_, source)| source.is_pattern()) {
        return Err(format!("sources.{name}: --sql needs one schema, not a pattern"));
    }

    let source = first.map_or(DEFAULT_SOURCE, |(name, _)| name);
    let url = first.map_or("", |(_, source)| source.url.expose_secret());
    let outbox_name = args.name.clone().unwrap_or_else(|| names::derive(source));
    let mut parts = vec![install::install_sql_for_url(&migrations(args, &outbox_name, false), url)];
    parts.extend(grants(args, settings, url).into_iter().map(|grant| grant.sql));
    Ok(parts.join("\n"))
}

/// Migrates the outbox of the source `name`.
struct Migrator<'a> {
    settings: &'a Settings,
    args: &'a Args,
    name: &'a str,
    results: &'a mut Vec<Advice>,
}

impl Migrator<'_> {
    /// Adopts an existing table first, if `--adopt` is given. Returns the reason if it refuses to adopt the table or to
    /// create a second outbox.
    async fn migrate(&mut self) -> Result<Option<String>, outbox::Error> {
        let Self { settings, args, name, .. } = *self;
        let source = &settings.sources[name];
        let url = settings.direct_session(source).url;
        let mut client = outbox::connection::connect_for_command(&url).await?;
        if !args.dry_run {
            await_other_commands(&client).await?;
        }

        if !args.no_outbox {
            self.results.extend(hidden_table_warnings(&client, source).await?.into_iter().map(Advice::from));
            if let Some(objection) = second_outbox(&client, settings, name).await? {
                if args.no_second_outbox {
                    return Ok(Some(format!("{objection}. {SECOND_OUTBOX_FIX}")));
                }
                self.record(format_args!("warning: {objection}"));
            }
        }

        let outbox_name = new_outbox_name(&client, name, args.name.as_deref()).await?;
        let has_inbox = client.query_typed_one(OWNS_INBOX, &[]).await?.try_get(0)?;
        if args.adopt
            && let Some(refusal) = self.adopt(&mut client, &outbox_name).await?
        {
            return Ok(Some(refusal));
        }
        self.install(&mut client, &url, &outbox_name, has_inbox).await?;
        Ok(None)
    }

    /// Returns the reason if the table is not adopted.
    async fn adopt(
        &mut self,
        client: &mut Client,
        outbox_name: &str,
    ) -> Result<Option<String>, outbox::Error> {
        let Self { settings, args, name, .. } = *self;
        let mut found = adopt::inspect(client).await?;
        let mut layouts = Layouts::default();
        if args.writers_lock_first && matches!(found, adopt::Table::Adoptable { .. }) {
            layouts = old_relay::find_layouts(client, settings, adopt::topics(client).await?).await?;
            if !args.dry_run {
                found = adopt::adopt(client, outbox_name, &layouts.inherited).await?;
            }
        }
        let selection = adoption::bridge_selection(client, settings, name, args).await?;

        match found {
            adopt::Table::Unsuitable(differences) => {
                return Ok(Some(adoption::unsuitable_table(client, differences, &selection).await?));
            }
            adopt::Table::Adoptable { .. } if !args.writers_lock_first => {
                return Ok(Some(adoption::unconfirmed_adoption(client, &selection).await?));
            }
            adopt::Table::Adoptable { rows, pending, .. } => {
                let verb = if args.dry_run { "would adopt" } else { "adopted" };
                self.record(format_args!(
                    "{verb} {rows} rows, {pending} of them pending; the old table is kept as outbox_before_adoption"
                ));
                self.record(ID_WARNING);
                let lines = layouts.lines(if args.dry_run { "would store" } else { "stored" });
                lines.iter().chain(&layouts.warnings).for_each(|line| self.record(line));
            }
            _ => self.record("the outbox is already Brew's"),
        }
        Ok(None)
    }

    /// Applies the migrations and the grants, and repairs what has drifted.
    async fn install(
        &mut self,
        client: &mut Client,
        url: &str,
        outbox_name: &str,
        has_inbox: bool,
    ) -> Result<(), outbox::Error> {
        let Self { settings, args, .. } = *self;
        let migrations = migrations(args, outbox_name, has_inbox);
        let mut drift = outbox::drift::drift(client).await?;
        drift.retain(|drift| !drift.object.starts_with("migration "));
        let missing = install::missing_migrations(client, &migrations).await?;
        if args.dry_run {
            self.record(format_args!("would apply {} migration(s)", missing.len()));
            drift.iter().for_each(|drift| self.record(format_args!("{drift}; fix: {}", drift.fix)));
            return Ok(());
        }

        let schema = outbox::connection::own_schema(client, url).await?;
        let creates_outbox = !args.no_outbox && drift.is_empty() && !has_outbox(client).await?;
        install::install(client, &migrations, schema.as_deref()).await?;
        if creates_outbox {
            self.record(format_args!("created the outbox {outbox_name}"));
        }
        if !missing.is_empty() {
            self.record(format_args!("applied {} migration(s)", missing.len()));
        }

        for Grant { sql, effect } in grants(args, settings, url) {
            install::run_grants(client, &sql).await?;
            self.record(effect);
        }
        self.repair_bridges(client).await?;

        let remaining = outbox::drift::drift(client).await?;
        for repaired in drift.iter().filter(|drift| drift.part != Part::Bridge && !remaining.contains(drift))
        {
            self.record(format_args!("repaired: {repaired}"));
        }
        for drift in &remaining {
            self.record(format_args!("warning: {drift}; fix: {}", drift.fix));
        }
        match remaining.len() {
            0 => self.record("the schema is up to date"),
            count => {
                self.record(format_args!("the migrations are applied, but {count} difference(s) remain"))
            }
        }
        Ok(())
    }

    /// A bridge that cannot be repaired is only reported, so that it does not stop a deployment. `doctor` still fails.
    async fn repair_bridges(&mut self, client: &mut Client) -> Result<(), outbox::Error> {
        for RepairedBridge { table, problem, result } in outbox::bridge::repair_bridges(client).await? {
            match result {
                Ok(_) => self.record(format_args!("repaired the bridge of {table}: {problem}")),
                Err(error) => self.record(format_args!(
                    "warning: cannot repair the bridge of {table}: {}; use a login that owns both the table and the \
                     outbox",
                    telemetry::chain(&error)
                )),
            }
        }
        Ok(())
    }

    fn record(&mut self, result: impl Display) {
        self.results.push(format!("{}: {result}", self.name).into());
    }
}

fn migrations(args: &Args, outbox_name: &str, has_inbox: bool) -> Vec<Migration> {
    let mut all = if args.no_outbox { Vec::new() } else { outbox::migrations(outbox_name) };
    all.extend(inbox::migrations().into_iter().filter(|_| args.inbox || has_inbox));
    all
}

/// The script that grants one role its privileges.
struct Grant {
    sql: String,
    effect: String,
}

fn grants(args: &Args, settings: &Settings, url: &str) -> Vec<Grant> {
    let publisher = args.publisher_role.as_ref().map(|role| Grant {
        sql: install::grant_publisher_sql(role, url, settings.upkeep.enabled),
        effect: format!("the role {role} can publish"),
    });
    let grant = |job, role: &Option<String>| {
        role.as_ref().map(|role| Grant {
            sql: install::grant_role_sql(role, job, url, !args.no_outbox),
            effect: format!("the role {role} has the {job}'s privileges"),
        })
    };

    let others = [
        grant("app", &args.app_role),
        grant("receiver", &args.receiver_role),
        grant("operator", &args.operator_role),
    ];
    publisher.into_iter().chain(others.into_iter().flatten()).collect()
}

/// Describes the risk if the source `name` is about to get an outbox, and its database has an unconfigured one.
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
    if outbox::connection::is_direct(client).await? {
        outbox::connection::limit_silence(client, MAX_SILENCE).await?;
        client.batch_execute("select pg_advisory_lock(hashtext('brew_migrate'), 0)").await?;
    }
    Ok(())
}

/// Returns a warning for each hidden application table. A table is hidden if a Brew table with the same name comes
/// earlier in a role's search path. Brew's schema is taken from the URL of `source`, and need not exist yet.
pub(crate) async fn hidden_table_warnings(
    client: &Client,
    source: &SourceSettings,
) -> Result<Vec<String>, outbox::Error> {
    let Some(schema) = source.schema() else { return Ok(Vec::new()) };
    let tables = install::hidden_tables(client, &schema).await?;
    Ok(tables.iter().map(|hidden| format!("warning: {hidden}; {HIDDEN_TABLE_FIX}")).collect())
}
