//! What an operator must know before Brew takes over from a connector: the checks of `--dry-run`, of a publisher's
//! start and of `doctor`.

use outbox::{
    SessionOptions,
    connection::{connect_as, own_schema},
    connector::{Table, captured_tables, check_source, is_spill, row_filters, status, unpublished_tables},
};
use relay::connector::Event;
use tokio_postgres::Client;

use super::{Source, prerequisites, sample};
use crate::{Error, settings::Settings};

/// A warning names at most this many tables.
const LISTED_TABLES: usize = 5;

/// Lists why the slot `$1` would not survive a failover, if the server has a standby.
const FAILOVER_RISKS: &str = "
    select case when to_jsonb(s) ->> 'failover' is distinct from 'true' then 'it is not a failover slot'
                when current_setting('synchronized_standby_slots', true) = '' then 'synchronized_standby_slots is empty'
           end
      from pg_replication_slots s
     where slot_name = $1
       and (exists (select from pg_replication_slots where slot_type = 'physical')
            or exists (select from pg_stat_replication join pg_stat_activity using (pid) where datid is null))";

/// The captured tables, with their problems and warnings.
#[derive(Default)]
pub(crate) struct Inspection {
    pub(super) tables: Vec<SampledTable>,
    /// The reasons why the connector's file does not fit the database.
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// Whether Brew has already taken the slot over.
    pub(crate) is_taken_over: bool,
}

pub(super) struct SampledTable {
    pub(super) table: Table,
    pub(super) events: Vec<Event>,
}

impl Inspection {
    /// The topics of the sampled rows.
    pub(crate) fn topics(&self) -> impl Iterator<Item = String> {
        let events = self.tables.iter().flat_map(|table| &table.events);
        events.flat_map(|event| &event.record).map(|record| record.topic.clone())
    }
}

impl Source {
    /// Changes nothing. Fails with `NotReadyForCdc` if a takeover is impossible.
    pub(crate) async fn inspect(
        &self,
        client: &mut Client,
        session: &SessionOptions,
    ) -> Result<Inspection, outbox::Error> {
        let definition = self.connector.definition();
        let mut found = Inspection { is_taken_over: is_spill(client).await?, ..Inspection::default() };
        found.warnings.clone_from(&self.connector.warnings);
        if !found.is_taken_over && !self.connector.objections.is_empty() {
            found.problems.clone_from(&self.connector.objections);
            return Ok(found);
        }
        found.warnings.extend_from_slice(&self.connector.objections);

        if found.is_taken_over {
            outbox::install::require_current(client).await.map_err(|error| match error {
                outbox::Error::Outdated => outbox::Error::OutdatedSpill(self.migrate_command.clone()),
                other => other,
            })?;
            if let Some(stream) = status(client).await?.filter(|stream| stream.slot != definition.slot) {
                found.problems.push(format!(
                    "this outbox belongs to the slot {}, and each connector needs its own ?schema= in the database URL",
                    stream.slot
                ));
            }
        } else {
            check_source(client, &definition).await?;
            let schema = own_schema(client, &session.url).await?.unwrap_or_default();
            found.warnings.extend(prerequisites::check(client, &definition, &schema).await?);
            found.warnings.extend(self.handover_warnings(client).await?);
        }

        let unpublished = unpublished_tables(client, &definition).await?;
        if !unpublished.is_empty() {
            found.warnings.push(format!(
                "the publication {} does not deliver the rows of {} table(s) that `table.include.list` matches: {}{}",
                definition.publication,
                unpublished.len(),
                unpublished[..unpublished.len().min(LISTED_TABLES)].join(", "),
                if unpublished.len() > LISTED_TABLES { ", ..." } else { "" }
            ));
        }
        found.warnings.extend(row_filters(client, &definition).await?.into_iter().take(LISTED_TABLES));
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
            let events =
                if found.is_taken_over { Vec::new() } else { sample::any_rows(self, client, &table).await? };
            let first_failure = events.first().and_then(|event| event.record.as_ref().err());
            let all_parked = first_failure.filter(|_| events.iter().all(|event| event.record.is_err()));
            let cause = self.router.check(&table).err().map(|refusal| refusal.0).or(all_parked.cloned());
            found
                .problems
                .extend(cause.map(|cause| format!("the mapping would park the rows of {name}: {cause}")));
            found.tables.push(SampledTable { table, events });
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
}

/// An inspection, with its connection for further checks.
pub(crate) struct Inspected {
    pub(crate) found: Inspection,
    pub(super) client: Client,
}

pub(crate) async fn inspect_source(settings: &Settings, name: &str) -> Result<Inspected, outbox::Error> {
    let session = settings.direct_session(&settings.sources[name]);
    let mut client = connect_as(&session, "brew").await?;
    let found = settings.connectors[name].inspect(&mut client, &session).await?;
    Ok(Inspected { found, client })
}

/// Refuses a first start that could not publish. A later start goes ahead, so that the slot keeps advancing. The relay
/// reports and retries any other failure.
pub(crate) async fn check_start(settings: &Settings) -> Result<(), Error> {
    for name in settings.connectors.keys() {
        match inspect_source(settings, name).await {
            Err(error @ outbox::Error::NotReadyForCdc { .. }) => {
                return Err(Error::Source(name.clone(), error));
            }
            Err(_) => {}
            Ok(Inspected { found, .. }) => {
                if !found.is_taken_over {
                    require_mappable(name, &found)?;
                }
                for text in found.warnings.iter().chain(&found.problems) {
                    tracing::warn!(source = name, "{text}");
                }
            }
        }
    }
    Ok(())
}

pub(super) fn require_mappable(name: &str, found: &Inspection) -> Result<(), Error> {
    if found.problems.is_empty() {
        return Ok(());
    }
    let fix = "correct the connector's file".to_owned();
    Err(Error::Source(
        name.to_owned(),
        outbox::Error::NotReadyForCdc { what: found.problems.join("; "), fix },
    ))
}
