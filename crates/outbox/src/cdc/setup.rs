//! Checks the prerequisites of CDC, and creates and removes the publication.

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::{Client, error::SqlState};

use super::slot::{self, IfActive, SlotState};
use crate::Error;

/// The name of the Postgres publication that CDC reads.
pub const PUBLICATION: &str = "brew_outbox";

/// The value of [`CdcSetup::publication_lacks`] if the publication does not exist.
const MISSING: &str = "is missing";

/// The server's settings, publication and replication slot, as [`check_stream`] found them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CdcSetup {
    /// The server's `wal_level`.
    pub wal_level: String,
    /// The login role.
    pub user: String,
    /// Whether the login role may read a replication slot.
    pub may_replicate: bool,
    /// The problem with the publication, such as `is missing`. `None` if the publication is correct.
    pub publication_lacks: Option<&'static str>,
    /// The name of the replication slot.
    pub slot_name: String,
    /// The state of the replication slot.
    pub slot: SlotState,
    /// The server's `server_version_num`, such as 170004.
    pub version: i32,
}

impl CdcSetup {
    /// Reads only the prerequisites that any replication stream has.
    pub(crate) async fn of_server(client: &Client) -> Result<Self, Error> {
        let server = client.query_one(include_str!("../../sql/cdc/check_server.sql"), &[]).await?;
        Ok(Self {
            wal_level: server.try_get("wal_level")?,
            user: server.try_get("login")?,
            may_replicate: server.try_get::<_, Option<bool>>("may_replicate")?.unwrap_or_default(),
            publication_lacks: None,
            slot: SlotState::Missing,
            slot_name: server.try_get("slot_name")?,
            version: server.try_get("version")?,
        })
    }

    /// Checks that a replication stream can start. A missing or invalidated slot is acceptable, because the leader
    /// creates a new slot when it starts the stream.
    pub fn usable(&self) -> Result<(), Error> {
        let not_ready = |what: String, fix: &str| Err(Error::NotReadyForCdc { what, fix: fix.to_owned() });
        if self.wal_level != "logical" {
            let problem = format!("the server's wal_level is {}", self.wal_level);
            return not_ready(problem, "set wal_level = logical and restart the server");
        }
        if !self.may_replicate {
            let user = &self.user;
            let role = escape_identifier(user);
            let fix = format!(
                "use the publisher's login; only if that is {user}, run ALTER ROLE {role} REPLICATION, or on RDS \
                 GRANT rds_replication TO {role}"
            );
            return not_ready(format!("the user {user} lacks the REPLICATION attribute"), &fix);
        }
        if let Some(problem) = self.publication_lacks {
            let first_step = match problem {
                MISSING => "",
                _ => "unless another outbox uses it, drop the publication and ",
            };
            let fix = format!("{first_step}as the table's owner, run: outbox-publisher setup-cdc");
            return not_ready(format!("the publication {PUBLICATION} {problem}"), &fix);
        }
        if let SlotState::Foreign(description) = &self.slot {
            let fix = "drop the slot, or configure the application that uses it with another slot name";
            return not_ready(format!("the replication slot {} is {description}", self.slot_name), fix);
        }
        Ok(())
    }
}

/// Reads the state of CDC's prerequisites. Changes nothing.
pub async fn check_stream(client: &Client) -> Result<CdcSetup, Error> {
    let mut setup = CdcSetup::of_server(client).await?;
    setup.publication_lacks = publication_problem(client).await?;
    setup.slot = slot::state(client, &setup.slot_name).await?;
    Ok(setup)
}

async fn publication_problem(client: &Client) -> Result<Option<&'static str>, Error> {
    let sql = include_str!("../../sql/cdc/check_publication.sql");
    Ok(match client.query_opt(sql, &[&PUBLICATION]).await? {
        None => Some(MISSING),
        Some(row) if !row.try_get::<_, bool>("has_outbox")? => Some("does not include the table outbox"),
        Some(row) if !row.try_get::<_, bool>("inserts_only")? => {
            Some("must publish inserts and nothing else")
        }
        Some(row) if !row.try_get::<_, bool>("via_root")? => {
            Some("must have publish_via_partition_root = true")
        }
        Some(row) if row.try_get("filtered_or_shared")? => {
            Some("must have no row filter, column list or second outbox")
        }
        Some(_) => None,
    })
}

/// Creates the publication if it is missing, and returns the resulting state. Does not create the slot, because an
/// unread slot retains WAL. The leader creates the slot when it starts the stream.
///
/// # Errors
/// Returns [`Error::NotReadyForCdc`] if CDC still lacks a prerequisite, such as `wal_level = logical`. Also returns an
/// error if a statement fails. A failed statement changes nothing.
pub async fn setup_stream(client: &Client) -> Result<CdcSetup, Error> {
    if check_stream(client).await?.publication_lacks == Some(MISSING) {
        create_publication(client).await?;
    }
    let setup = check_stream(client).await?;
    setup.usable()?;
    Ok(setup)
}

async fn create_publication(client: &Client) -> Result<(), Error> {
    let schema = "select relnamespace::regnamespace::text from pg_class where oid = 'outbox'::regclass";
    let schema: String = client.query_typed_one(schema, &[]).await?.try_get(0)?;
    let create = format!(
        "create publication {PUBLICATION} for table {schema}.outbox \
         with (publish = 'insert', publish_via_partition_root = true)"
    );

    match client.batch_execute(&create).await {
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(Error::NotReadyForCdc {
            what: "only the outbox's owner with CREATE on the database can create the publication".to_owned(),
            fix: format!("with the login of `migrate`, run: {create}"),
        }),
        created => Ok(created?),
    }
}

/// Drops the replication slot and the publication. Returns whether either existed.
pub async fn remove_stream(client: &Client) -> Result<bool, Error> {
    let had_slot = slot::drop_slot(client, IfActive::Fail).await?;
    let row = client.query_opt("select from pg_publication where pubname = $1", &[&PUBLICATION]).await?;
    if row.is_some() {
        client.batch_execute(&format!("drop publication {PUBLICATION}")).await?;
    }
    Ok(had_slot || row.is_some())
}

/// Creates the slot unless a usable one exists. Creation waits for all transactions that are open on the server.
/// Returns the LSN from which the slot can be read.
pub(super) async fn ensure_exists(client: &Client, setup: &CdcSetup) -> Result<u64, Error> {
    match &setup.slot {
        SlotState::Usable { confirmed, .. } => return Ok(*confirmed),
        SlotState::Lost(why) => {
            tracing::error!(slot = setup.slot_name, why, "the replication slot is lost; recreating it");
            slot::query_as_login(client, "select pg_drop_replication_slot($1)", &[&setup.slot_name]).await?;
        }
        // The caller has terminated the session that was creating the slot, which removed the unfinished slot.
        SlotState::Missing | SlotState::Making { .. } => {}
        SlotState::Foreign(_) => setup.usable()?,
    }
    // Clear `marked_lsn`, because it belongs to the previous slot. In a copied database, it even refers to another
    // server's WAL.
    client.batch_execute("update outbox_stream set marked_lsn = null").await?;
    slot::create(client, &setup.slot_name, setup.version).await
}

/// Creates the slot before the switch to CDC. Creating a slot waits for open transactions, and polling can continue
/// during that wait. If the login role lacks the replication privilege, this function does nothing, and the CDC leader
/// creates the slot later.
pub(super) async fn create_in_advance(client: &Client, setup: &CdcSetup) -> Result<(), Error> {
    let is_needed = |slot: &SlotState| !matches!(slot, SlotState::Usable { .. } | SlotState::Making { .. });
    if !setup.may_replicate || !is_needed(&setup.slot) {
        return Ok(());
    }
    slot::detect_client_disconnect(client).await;
    // Serialise the slot's creation, because two publishers may switch the mode at the same time.
    client.execute("select pg_advisory_lock(hashtext('brew_outbox_stream'), 1)", &[]).await?;
    let slot = slot::state(client, &setup.slot_name).await?;
    if is_needed(&slot) {
        ensure_exists(client, &CdcSetup { slot, ..setup.clone() }).await?;
    }
    client.execute("select pg_advisory_unlock(hashtext('brew_outbox_stream'), 1)", &[]).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> CdcSetup {
        CdcSetup {
            wal_level: "logical".to_owned(),
            user: "publisher".to_owned(),
            may_replicate: true,
            publication_lacks: None,
            slot_name: "brew_outbox_1".to_owned(),
            slot: SlotState::Missing,
            version: 150_000,
        }
    }

    #[test]
    fn cdc_setup_check_reports_each_unmet_prerequisite_with_its_fix() {
        assert!(good().usable().is_ok());
        let lost = SlotState::Lost("gone".to_owned());
        assert!(CdcSetup { slot: lost, ..good() }.usable().is_ok(), "a lost slot is recreated");
        let foreign = SlotState::Foreign("of another kind".to_owned());
        for (setup, problem, fix) in [
            (CdcSetup { wal_level: "replica".to_owned(), ..good() }, "wal_level is replica", "restart"),
            (
                CdcSetup { may_replicate: false, ..good() },
                "lacks the REPLICATION",
                "ALTER ROLE \"publisher\"",
            ),
            (CdcSetup { publication_lacks: Some("is missing"), ..good() }, "is missing", "setup-cdc"),
            (CdcSetup { slot: foreign, ..good() }, "brew_outbox_1 is of another kind", "drop the slot"),
        ] {
            let error = setup.usable().unwrap_err().to_string();
            assert!(error.contains(problem) && error.contains(fix), "{error}");
        }
    }
}
