//! What an operator must know before Brew takes over from a connector: the checks of `--dry-run`, of a publisher's
//! start and of `doctor`.

use std::borrow::Cow;

use outbox::internal::connector::{EventPosition, SourceRow, Table, captured_tables, check_source, is_spill};
use relay::internal::{Data, Event, Router};
use serde_json::json;
use time::OffsetDateTime;
use tokio_postgres::{Client, SimpleQueryMessage, error::SqlState};

use super::Source;
use crate::{Error, migrate::schema, output::print_line, settings::AllSettings};

const SAMPLE_ROWS: usize = 5;

/// Lists why the slot `$1` would not survive a failover, if the server has a standby.
const FAILOVER_RISKS: &str = "
    select case when to_jsonb(s) ->> 'failover' is distinct from 'true' then 'it is not a failover slot'
                when current_setting('synchronized_standby_slots', true) = '' then 'synchronized_standby_slots is empty'
           end
      from pg_replication_slots s
     where slot_name = $1
       and (exists (select from pg_replication_slots where slot_type = 'physical')
            or exists (select from pg_stat_replication join pg_stat_activity using (pid) where datid is null))";

/// The captured tables, and what is wrong with them.
#[derive(Default)]
pub(crate) struct Inspection {
    tables: Vec<SampledTable>,
    /// The reasons why a table's rows would all be parked.
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// Whether Brew has already taken the slot over.
    pub(crate) is_taken_over: bool,
}

struct SampledTable {
    name: String,
    events: Vec<Event>,
}

impl Inspection {
    /// The topics of the sampled rows.
    pub(crate) fn topics(&self) -> impl Iterator<Item = String> {
        self.tables
            .iter()
            .flat_map(|table| &table.events)
            .flat_map(|event| &event.record)
            .map(|record| record.topic.clone())
    }
}

impl Source {
    /// Changes nothing. Fails with `NotReadyForCdc` if a takeover is impossible.
    pub(crate) async fn inspect(&self, client: &mut Client) -> Result<Inspection, outbox::Error> {
        let definition = self.connector.definition();
        let mut found = Inspection { is_taken_over: is_spill(client).await?, ..Inspection::default() };
        found.warnings.clone_from(&self.connector.warnings);
        if !found.is_taken_over {
            check_source(client, &definition).await?;
            found.warnings.extend(self.handover_warnings(client).await?);
        }
        for row in client.query(FAILOVER_RISKS, &[&definition.slot]).await? {
            found.warnings.extend(row.try_get::<_, Option<&str>>(0)?.map(|risk| {
                format!(
                    "a failover to the standby could lose the slot {} and its events: {risk}",
                    definition.slot
                )
            }));
        }
        for table in captured_tables(client, &definition).await? {
            let name = format!("{}.{}", table.schema, table.name);
            // After the takeover, the parked rows show what cannot be mapped. Old rows would only mislead.
            let events = if found.is_taken_over { Vec::new() } else { self.sample(client, &table).await? };
            let first_failure = events.first().and_then(|event| event.record.as_ref().err());
            let all_parked = first_failure.filter(|_| events.iter().all(|event| event.record.is_err()));
            let cause = self.router.check(&table).err().map(|refusal| refusal.0).or(all_parked.cloned());
            found
                .problems
                .extend(cause.map(|cause| format!("the mapping would park the rows of {name}: {cause}")));
            found.tables.push(SampledTable { name, events });
        }
        Ok(found)
    }

    async fn handover_warnings(&self, client: &Client) -> Result<Vec<String>, outbox::Error> {
        let option = |name| self.connector.get(name);
        let is_read = "select from pg_replication_slots where slot_name = $1 and active";
        let is_streaming = client.query_opt(is_read, &[&self.connector.slot()]).await?.is_some();
        let warnings = [
            (
                option("slot.drop.on.stop").is_some_and(|value| !value.eq_ignore_ascii_case("false")),
                "`slot.drop.on.stop` drops the slot with its unsent events whenever the connector stops or is \
                 reconfigured; stop the writers while you turn it off",
            ),
            (
                !is_streaming && !matches!(option("snapshot.mode"), Some("no_data" | "never")),
                "the connector is not streaming, so its snapshot may be unfinished; Brew sends no row from \
                 before the slot",
            ),
            (
                option("table.include.list").is_none(),
                "`table.include.list` is unset; set it before a return to Debezium, which would stop at Brew's tables",
            ),
            (
                option("producer.override.security.protocol").is_some(),
                "Brew does not use the connector's Kafka login; set `kafka.client`",
            ),
        ];
        Ok(warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect())
    }

    /// Maps a few stored rows. Streaming needs no `SELECT` privilege, so this returns none without it.
    async fn sample(&self, client: &mut Client, table: &Table) -> Result<Vec<Event>, outbox::Error> {
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let columns: Vec<_> = table.columns.iter().map(|column| quoted(&column.name)).collect();
        let sql = format!(
            "set local bytea_output = hex; select {} from {}.{} limit {SAMPLE_ROWS}",
            columns.join(", "),
            quoted(&table.schema),
            quoted(&table.name)
        );
        let messages = match database::session::begin(client).await?.simple_query(&sql).await {
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Vec::new(),
            messages => messages?,
        };
        let route = |message: &SimpleQueryMessage| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some(self.router.route(&SourceRow {
                table: Cow::Borrowed(table),
                values: (0..row.len()).map(|index| row.get(index).map(Cow::Borrowed)).collect(),
                position: EventPosition::default(),
                committed_at: OffsetDateTime::now_utc(),
            }))
        };
        Ok(messages.iter().filter_map(route).collect())
    }

    fn differences(&self) -> Vec<&'static str> {
        let mut all = vec![
            "records have the header event-id instead of the headers __debezium.context.*",
            "a record without a timestamp column has its transaction's commit time",
            "Brew sends no heartbeats, and a topic that it creates gets the broker's default partitions and replicas",
            "docs/outbox/replace-debezium.md lists the rare cases, such as the partition of a null key",
        ];
        if self.connector.router_is("table.expand.json.payload", "true") {
            all.push(
                "if the objects of an expanded array differ, their fields may have another order, and \
             no nested field is dropped",
            );
        }
        all
    }
}

async fn inspect_source(all: &AllSettings, name: &str) -> Result<Inspection, outbox::Error> {
    let session = all.base.direct_session(&all.base.sources[name]);
    all.connectors[name].inspect(&mut outbox::internal::connect_as(&session, "brew").await?).await
}

/// Runs `outbox-publisher --dry-run`.
///
/// # Errors
/// Returns an error if Brew could not take over, or would park a table's rows.
pub async fn dry_run(all: &AllSettings) -> Result<(), Error> {
    all.base.validate()?;
    if all.connectors.is_empty() {
        return Err(relay::Error::Options(vec![
            "--dry-run needs --debezium, or sources.NAME.debezium".into(),
        ])
        .into());
    }
    for (name, source) in &all.connectors {
        let found = inspect_source(all, name).await.map_err(|error| Error::Cdc(name.clone(), error))?;
        for SampledTable { name, events } in &found.tables {
            print_line(format_args!("would publish {name}; the records of {} of its rows:", events.len()));
            events.iter().for_each(print_sample);
        }
        source.differences().iter().for_each(|text| print_line(format_args!("difference: {text}")));
        found.warnings.iter().for_each(|text| print_line(format_args!("warning: {text}")));
        require_mappable(name, &found)?;
        let schema = schema(&all.base.sources[name]).unwrap_or_default();
        print_line(format_args!("Brew stores its position and unsent events in the schema {schema}"));
        print_line(match source.connector.definition().predecessor {
            None => "to switch, stop the connector, keep its slot, and run this command without --dry-run",
            Some(_) => {
                "Brew needs its own slot, so run this command without --dry-run first, and stop the \
                 connector when the log says so"
            }
        });
    }
    Ok(())
}

/// Refuses a first start that could not publish. A later start goes ahead, so that the slot keeps advancing. The relay
/// reports and retries any other failure.
pub(crate) async fn check_start(all: &AllSettings) -> Result<(), Error> {
    for name in all.connectors.keys() {
        match inspect_source(all, name).await {
            Err(error @ outbox::Error::NotReadyForCdc { .. }) => return Err(Error::Cdc(name.clone(), error)),
            Err(_) => {}
            Ok(found) => {
                if !found.is_taken_over {
                    require_mappable(name, &found)?;
                }
                found
                    .warnings
                    .iter()
                    .chain(&found.problems)
                    .for_each(|text| tracing::warn!(source = name, "{text}"));
            }
        }
    }
    Ok(())
}

fn require_mappable(name: &str, found: &Inspection) -> Result<(), Error> {
    if found.problems.is_empty() {
        return Ok(());
    }
    let fix = "correct the connector's file".to_owned();
    Err(Error::Cdc(name.to_owned(), outbox::Error::NotReadyForCdc { what: found.problems.join("; "), fix }))
}

fn print_sample(event: &Event) {
    let text = |data: &Option<Data>| data.as_ref().map(|data| String::from_utf8_lossy(&data.0).into_owned());
    print_line(match &event.record {
        Ok(record) => {
            let headers: Vec<_> =
                record.headers.iter().map(|header| json!([header.name, text(&header.value)])).collect();
            json!({"topic": record.topic, "key": text(&record.key), "value": text(&record.value), "headers": headers})
        }
        Err(cause) => json!({"parked": cause}),
    });
}
