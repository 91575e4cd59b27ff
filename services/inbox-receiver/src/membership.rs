//! Keeps a receiver out of a consumer group whose members use another database, such as the original of a staging copy.
//!
//! Each receiver has a random **member id** in its `client.id`, and **reports** that id to its database together with
//! the database's incarnation. A starting receiver waits while its group has a **foreign** member, which is one that
//! has not reported to this incarnation. After a failover or a restore, the running members report again.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use inbox::Session;
use messaging::{
    KafkaOptions,
    consumer::client_id,
    group::{Group, GroupDescription},
};
use runtime::Health;
use secrecy::ExposeSecret;
use telemetry::Repeats;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::{monitor::is_group_ahead, settings::Settings, store};

static REPORT: LazyLock<String> = LazyLock::new(|| store::expand(include_str!("../sql/report_member.sql")));
static REPORTED: LazyLock<String> =
    LazyLock::new(|| store::expand(include_str!("../sql/reported_members.sql")));

const ID_PREFIX: &str = ".member-";
const ID_DIGITS: usize = 16;
const HEALTH_PART: &str = "group";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After a failover, the members have reported again or lost their group sessions within this time.
const USUAL_WAIT: Duration = Duration::from_secs(15);
/// After a longer wait, the group must stay free for as long again, up to this limit. Otherwise a staging receiver
/// would take the group whenever production's only receiver restarts.
const MAX_HOLD_BACK: Duration = Duration::from_mins(1);

pub(crate) const FOREIGN_MEMBERS: &str = "the consumer group has members that do not report to this database";
pub(crate) const FIX: &str = "give a copy of a database its own Kafka cluster, or correct DATABASE_URL; if the \
    database has moved, stop the members that still use the old one";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The group's coordinator answers, but denies or lacks the request.
    #[error("the consumer group cannot be described")]
    Undescribed(#[source] messaging::Error),
    #[error(transparent)]
    Kafka(messaging::Error),
    #[error(transparent)]
    Database(#[from] store::Error),
}

pub(crate) fn random_id() -> String {
    let (high, low) = Uuid::new_v4().as_u64_pair();
    format!("{:0ID_DIGITS$x}", high ^ low)
}

/// The settings of this receiver's group member.
pub(crate) fn kafka_options(Settings { kafka, consumer, member_id, .. }: &Settings) -> KafkaOptions {
    let usual_id = client_id(kafka.value_of("client.id").unwrap_or(consumer));
    let mut options = kafka.clone();
    options.client.insert("client_id".to_owned(), format!("{usual_id}{ID_PREFIX}{member_id}").into());
    options
}

/// `member` is a client id that is followed by a host.
fn id_of(member: &str) -> Option<&str> {
    let (_, rest) = member.rsplit_once(ID_PREFIX)?;
    rest.get(..ID_DIGITS).filter(|id| id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Writes nothing if the database already has this report.
pub(crate) async fn report(session: Session<'_>, member_id: &str) -> Result<(), tokio_postgres::Error> {
    session.query(&REPORT, &[(&member_id, Type::TEXT)]).await.map(drop)
}

/// Returns when this receiver may join its group.
pub(crate) async fn await_admission(settings: &Settings, group: &Group, health: &Health) {
    let started_at = Instant::now();
    let warnings = Repeats::default();
    let mut refused_at = None;
    health.not_ready(HEALTH_PART, "not checked yet");

    loop {
        match (foreign_members(settings, group).await, refused_at) {
            (Ok(members), _) if !members.is_empty() => {
                refused_at = Some(Instant::now());
                health.not_ready(HEALTH_PART, format!("waiting, because {FOREIGN_MEMBERS}; {FIX}"));
                if warnings.count(FOREIGN_MEMBERS).is_some() {
                    tracing::warn!(?members, "cannot start yet: {FOREIGN_MEMBERS}; fix: {FIX}");
                }
            }
            (Ok(_), Some(at)) if at.elapsed() < hold_back(at - started_at) => {
                health.not_ready(HEALTH_PART, "waiting, in case the members of another database return");
            }
            (Ok(_), _) => break,
            (Err(error @ Error::Undescribed(_)), None) => {
                let error = telemetry::chain(&error);
                tracing::warn!(error, "joining the group without checking the databases of its members");
                break;
            }
            (Err(error), _) => {
                // An outage ends the sessions of the foreign members, so it must not count as their absence.
                refused_at = refused_at.map(|_| Instant::now());
                let error = telemetry::chain(&error);
                if let Some(times) = warnings.count(&error) {
                    tracing::warn!(error, times, "cannot start yet: failed to check the group's members");
                }
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
    health.ready(HEALTH_PART);
}

fn hold_back(waited: Duration) -> Duration {
    waited.saturating_sub(USUAL_WAIT).min(MAX_HOLD_BACK)
}

/// Returns the client id and host of each foreign member.
pub(crate) async fn foreign_members(settings: &Settings, group: &Group) -> Result<Vec<String>, Error> {
    let description = describe(settings, group).await?;
    if description.members.is_empty() {
        return Ok(Vec::new());
    }

    let compared = timeout(store::TIMEOUT, compare_with_database(settings, group, description)).await;
    Ok(compared.map_err(store::Error::from)??)
}

async fn describe(settings: &Settings, group: &Group) -> Result<GroupDescription, Error> {
    // A group without a coordinator would seem to be empty, so first wait for a response from the coordinator.
    let describe = async || match group.committed(&settings.topics).await {
        Ok(_) => group.description(&settings.consumer).await.map_err(Error::Undescribed),
        Err(error) if error.is_denial() => Err(Error::Undescribed(error)),
        Err(error) => Err(Error::Kafka(error)),
    };

    match describe().await {
        // The coordinator may have failed between the two requests.
        Err(Error::Undescribed(_)) => describe().await,
        described => described,
    }
}

async fn compare_with_database(
    settings: &Settings,
    group: &Group,
    description: GroupDescription,
) -> Result<Vec<String>, store::Error> {
    let client = outbox::connection::connect_for_command(settings.database.url.expose_secret()).await?;
    let session = Session::new(&client, &settings.consumer);
    let rows = session.query(&REPORTED, &[]).await?;
    let reported = rows.iter().map(|row| row.try_get("id")).collect::<Result<Vec<&str>, _>>()?;

    // Older receivers and other clients have no member id, and a rollout must be able to replace them. They count as
    // foreign only if the group has committed offsets that this database lacks.
    let topics = Vec::from_iter(settings.topics.iter().filter(|topic| !description.omits(topic)).cloned());
    let has_other_clients = description.members.iter().any(|member| id_of(member).is_none());
    let is_ahead = has_other_clients && is_group_ahead(group, session, &topics).await?;

    let is_foreign = |member: &String| id_of(member).map_or(is_ahead, |id| !reported.contains(&id));
    Ok(description.members.into_iter().filter(is_foreign).collect())
}
