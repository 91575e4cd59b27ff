//! `outbox-publisher bridge`: creates, previews or removes a bridge. A **bridge** is a trigger on an application's own
//! outbox table. It appends each new row of that table to Brew's outbox.

mod converter;
mod error;
mod handover;
mod router;
mod tables;

use std::path::PathBuf;

use outbox::{
    bridge::{
        self, Bridge, ERROR_HEADER, Installed, Mapping, Reinstalled, Remarks, Sample, reinstall,
        review_mapping,
    },
    connection::own_schema,
    connector::captured_tables,
};

use crate::{
    connector::{Refusal, options::Connector, router_options::RouterOptions},
    migrate::hidden_table_warnings,
    names::new_outbox_name,
    old_relay,
    output::{print_line, print_progress},
    settings::{Settings, SourceSettings},
};
pub use error::BridgeError;

/// The arguments of `outbox-publisher bridge`.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Your table, with its schema if the name is ambiguous.
    #[arg(long, required_unless_present = "debezium")]
    table: Option<String>,
    #[command(flatten)]
    expressions: Expressions,
    /// Derive the table and the mapping from a Debezium connector's JSON, properties or YAML file.
    ///
    /// If the connector's replication slot exists, this also pauses Brew's outbox and prints the steps of the handover.
    #[arg(long, value_name = "FILE", conflicts_with = "Expressions")]
    debezium: Option<PathBuf>,
    /// The source whose database has the table. Needed only if the settings have several sources.
    #[arg(long)]
    source: Option<String>,
    /// The schema of Brew's outbox, instead of the URL's ?schema=. The publisher's URL must name the same one.
    #[arg(long)]
    schema: Option<String>,
    /// The name of a new outbox. Its records carry it in the `outbox-source` header. Defaults to the source's name.
    #[arg(long)]
    name: Option<String>,
    /// Print the records of a few rows, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print an SQL script for your migration tool, and change nothing. Run the script in one transaction.
    #[arg(long, conflicts_with = "dry_run")]
    sql: bool,
    /// Drop the trigger and its functions. Events that are already in Brew's outbox are still published.
    #[arg(long, conflicts_with = "dry_run")]
    remove: bool,
    /// Install the bridge again with its stored mapping, and copy every pending row.
    ///
    /// Use this after the trigger was dropped or disabled, or after the table was recreated. A pending row that the
    /// trigger has already appended is published a second time.
    #[arg(long, conflicts_with_all = ["Expressions", "dry_run", "sql", "remove"])]
    repair: bool,
}

#[derive(Debug, Clone, clap::Args)]
struct Expressions {
    /// The record's key. Events with the same key stay in order.
    #[arg(long, value_name = "SQL", required_unless_present_any = ["debezium", "remove", "repair"])]
    key: Option<String>,
    /// The record's topic.
    #[arg(long, value_name = "SQL", required_unless_present_any = ["debezium", "remove", "repair"])]
    topic: Option<String>,
    /// The record's value. jsonb is sent as JSON; text, json and bytea byte for byte; and null as a tombstone.
    #[arg(long, value_name = "SQL", required_unless_present_any = ["debezium", "remove", "repair"])]
    payload: Option<String>,
    /// The value of the `id` header. A UUID also becomes the `event-id` header.
    #[arg(long, value_name = "SQL")]
    id: Option<String>,
    /// The value of the `event-type` header.
    #[arg(long = "type", value_name = "SQL")]
    event_type: Option<String>,
    /// A JSON object of further headers, such as "jsonb_build_object('tenant', tenant_id)".
    #[arg(long, value_name = "SQL")]
    headers: Option<String>,
    /// The condition for a row that the old relay has not sent, such as "published_at is null".
    #[arg(long, value_name = "SQL", requires = "done")]
    pending: Option<String>,
    /// The order in which the old relay sent its rows, such as "created_at, id".
    #[arg(long, value_name = "SQL", requires = "done")]
    order_by: Option<String>,
    /// An assignment that makes --pending false, such as "published_at = now()", or the word `delete`.
    ///
    /// The pending rows are copied to Brew's outbox only if this is given. It is applied to them and to each new row.
    #[arg(long, value_name = "SQL", requires = "order_by")]
    done: Option<String>,
}

impl From<Expressions> for Mapping {
    fn from(expressions: Expressions) -> Self {
        let Expressions { key, topic, payload, id, event_type, headers, pending, order_by, done } =
            expressions;
        let [key, topic, payload] = [key, topic, payload].map(Option::unwrap_or_default);
        Self { key, topic, payload, id, event_type, headers, pending, order_by, done }
    }
}

/// Runs `outbox-publisher bridge`.
pub async fn run(settings: Settings, options: &Args) -> Result<(), BridgeError> {
    let settings = settings.expand_patterns().await?;
    let (name, source) = select_source(&settings, options.source.as_deref())?;
    let mut source = source.clone();
    if let Some(schema) = &options.schema {
        source
            .set_schema(schema)
            .map_err(|_| outbox::Error::Invalid { field: "--schema", rule: "name a schema" })?;
    }
    let file = options.debezium.clone();
    let read = tokio::task::spawn_blocking(move || file.as_deref().map(Connector::read).transpose());
    let connector = read.await.map_err(|error| Refusal(error.to_string()))??;
    let url = settings.direct_session(&source).url;
    let mut client = outbox::connection::connect_for_command(&url).await?;
    let table = match (&options.table, &connector) {
        (None, Some(connector)) => tables::only_captured(&client, connector).await?,
        (table, _) => table.clone().unwrap_or_default(),
    };
    if options.remove {
        print_line(match options.sql {
            true => bridge::removal_sql(&client, &table).await?,
            false => {
                bridge::remove(&client, &table).await.map(|()| format!("removed the bridge of {table}"))?
            }
        });
        return Ok(());
    }

    if outbox::connector::is_spill(&client).await? {
        return Err(outbox::Error::Invalid {
            field: "a bridge",
            rule: "use another ?schema= than connector mode",
        }
        .into());
    }
    let migrations = outbox::migrations(&new_outbox_name(&client, name, options.name.as_deref()).await?);
    let schema = own_schema(&client, &url).await?;
    let mut bridge = Bridge::find(&client, &table, &migrations, schema.as_deref()).await?;
    if options.repair {
        let table = bridge.table().to_owned();
        let Reinstalled { mapping, installed } = reinstall(&mut client, bridge).await?;
        print_installed(&table, &mapping, installed);
        return Ok(());
    }
    let mapping = match &connector {
        Some(connector) => {
            let comment = if options.sql { "-- " } else { "" };
            let warnings = connector.warnings.iter().chain(&connector.objections);
            for warning in warnings.flat_map(|warning| warning.split(['\n', '\r'])) {
                print_line(format_args!("{comment}warning: {warning}"));
            }

            tables::check_capture(&client, connector, schema.as_deref().unwrap_or("public")).await?;
            bridge.pause_if_slot_exists(connector.slot());
            connector_mapping(&client, connector, bridge.table()).await?
        }
        None => options.expressions.clone().into(),
    };
    let Remarks { objections, hints } = review_mapping(&mut client, bridge.table(), &mapping).await?;
    // A connector's records must keep their headers.
    if connector.is_none() {
        hints.iter().for_each(|hint| print_progress(format_args!("hint: {hint}")));
    }
    if !options.dry_run {
        objections.iter().for_each(|objection| print_progress(format_args!("warning: {objection}")));
    }

    if options.sql {
        // The script may run in several environments, each with its own cluster.
        print_progress(old_relay::unknown_partitioner("a script stores none, but --dry-run shows it"));
        print_line(bridge.sql(&mut client, &mapping).await?);
        if let Some(connector) = &connector {
            let unbridged = tables::unbridged(&client, connector, bridge.table()).await?;
            let lsn = "RESULT OF pg_current_wal_insert_lsn() AFTER THE COMMIT";
            let steps = handover::steps(connector, &unbridged, lsn);
            steps.lines().for_each(|line| print_line(format_args!("-- {line}")));
        }
        return Ok(());
    }
    hidden_table_warnings(&client, &source).await?.iter().for_each(print_line);
    let samples = bridge.try_out(&mut client, &mapping).await?;
    let causes: Option<Vec<_>> = samples.iter().map(|sample| sample.headers.get(ERROR_HEADER)).collect();
    let parks_all = causes.and_then(|causes| Some(BridgeError::ParksEveryRow(causes.first()?.to_string())));
    let topics = bridge.topics(&mut client, &mapping).await?;
    let layouts = old_relay::find_layouts(&client, &settings, topics).await?;
    layouts.warnings.iter().for_each(print_progress);
    if options.dry_run {
        print_samples(bridge.table(), &samples);
        layouts.lines("would store").iter().for_each(print_line);
        if let (Some(pending), []) = (&mapping.pending, samples.as_slice()) {
            print_line(format_args!(
                "no row is pending now; check that the writers' new rows have {pending}"
            ));
        }
        let objection = (!objections.is_empty()).then(|| BridgeError::Objection(objections.join("; ")));
        return parks_all.or(objection).map_or(Ok(()), Err);
    }
    parks_all.iter().for_each(|problem| print_line(format_args!("warning: {problem}")));

    bridge.inherit(&layouts.inherited);
    print_installed(bridge.table(), &mapping, bridge.install(&mut client, &mapping).await?);
    layouts.lines("stored").iter().for_each(print_line);
    if let Some(schema) = &options.schema {
        print_line(format_args!(
            "the database URL of the publisher and of brewctl needs the parameter schema={schema}"
        ));
    }
    if let Some(connector) = &connector {
        let unbridged = tables::unbridged(&client, connector, bridge.table()).await?;
        handover::print_steps(&client, connector, &unbridged).await?;
    }
    Ok(())
}

async fn connector_mapping(
    client: &tokio_postgres::Client,
    connector: &Connector,
    table: &str,
) -> Result<Mapping, BridgeError> {
    let options = RouterOptions::read(connector)?;
    for captured in captured_tables(client, &connector.definition()).await? {
        options.check_predicate(&captured.schema, &captured.name)?;
    }

    router::mapping(&options, &converter::columns(client, table, &options).await?)
}

fn print_installed(table: &str, mapping: &Mapping, installed: Installed) {
    let Installed { copied, remapped, left_pending } = installed;
    print_line(format_args!("{table} is bridged: each new row is appended to Brew's outbox"));
    match mapping.done {
        Some(_) => print_line(format_args!("copied {copied} pending row(s), and any that arrived meanwhile")),
        None => print_line("rows that the table already had were not copied"),
    }
    if remapped > 0 {
        print_line(format_args!("requeued {remapped} event(s) that the earlier mapping had failed on"));
    }
    if left_pending > 0 {
        print_line(format_args!(
            "warning: at least {left_pending} row(s) are still pending, and the existing trigger may have appended \
             them; mark them as done, or publish them with --repair"
        ));
    }
}

fn select_source<'s>(
    settings: &'s Settings,
    wanted: Option<&str>,
) -> Result<(&'s String, &'s SourceSettings), BridgeError> {
    let sources = &settings.sources;
    let selected = match wanted {
        Some(name) => sources.get_key_value(name),
        None => sources.first_key_value().filter(|_| sources.len() == 1),
    };
    selected.ok_or_else(|| BridgeError::Source(sources.keys().cloned().collect::<Vec<_>>().join(", ")))
}

fn print_samples(table: &str, samples: &[Sample]) {
    print_line(format_args!("would bridge {table}; the records of {} of its rows:", samples.len()));
    for sample in samples {
        match sample.headers.get(ERROR_HEADER) {
            Some(cause) => print_line(serde_json::json!({ "parked": cause })),
            None => print_line(serde_json::json!(sample)),
        }
    }
}
