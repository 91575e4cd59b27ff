//! Finds out why an outbox is not being published, for `brewctl outbox status`.

use operations::{Database, advice::Advisor};
use outbox::{
    admin::{Gauges, pause_reason, recent_kafka_problem, waiting_topics},
    kafka::unfinished_repartition,
    replicas::observe_replicas,
};
use telemetry::output::{line, printable};
use tokio_postgres::Client;

use crate::offer::offer;

/// `brewctl status` reports an outbox as behind from this age on.
const BEHIND_SECONDS: f64 = 10.0;

pub(super) struct Hindrance {
    cause: String,
    /// The subcommand of `brewctl` that helps, and its purpose.
    command: String,
    purpose: &'static str,
    database: Database,
    /// Whether the command must cover the other outboxes of the settings too.
    is_shared: bool,
}

impl Hindrance {
    pub(super) async fn find(
        client: &Client,
        database: &Database,
        gauges: &Gauges,
    ) -> anyhow::Result<Option<Self>> {
        let found = |cause: String, purpose, command: &str| {
            Ok(Some(Self {
                cause,
                purpose,
                command: command.to_owned(),
                database: database.clone(),
                is_shared: false,
            }))
        };
        if let Some(reason) = pause_reason(client).await? {
            if let Some(run) = unfinished_repartition(client).await? {
                return Ok(Some(Self {
                    cause: format!("a repartition has not finished, and the outbox is {reason}"),
                    purpose: "finish it, unless it is still running",
                    command: run.subcommand(),
                    database: database.clone(),
                    is_shared: true,
                }));
            }
            return found(reason, "publish again, once that reason no longer holds", "outbox resume");
        }

        let Some(replicas) = observe_replicas(client).await? else {
            let cause =
                "this login cannot read outbox_replicas, so the publishers are unknown; grant it SELECT";
            return found(cause.to_owned(), "check the publisher's side", "doctor");
        };
        let problem = recent_kafka_problem(client).await?;
        match (problem, gauges.first_pending) {
            (Some(problem), Some(_)) => {
                found(format!("a publisher reports: {problem}"), "see the fix", "doctor")
            }
            _ if replicas.is_empty() => {
                let cause =
                    "no publisher is working; start outbox-publisher, or read its /readyz and its log";
                found(cause.to_owned(), "check what a publisher needs", "doctor")
            }
            (_, Some(id)) if gauges.oldest_pending_age_s >= BEHIND_SECONDS => {
                let cause = format!("row {id} is pending, although a publisher is running");
                found(cause, "see what holds that row", &format!("outbox explain {id}"))
            }
            _ if gauges.parked > 0 || !waiting_topics(client, |_| false).await?.is_empty() => {
                found("some rows have failed".to_owned(), "see why", "outbox parked")
            }
            _ => Ok(None),
        }
    }

    pub(super) fn show(&self, advisor: &Advisor) {
        line(printable(&format!("{}: {}", self.database.name, self.cause)));
        let options = match self.is_shared {
            true => advisor.for_outboxes_with(&self.database),
            false => advisor.for_outbox(&self.database),
        };
        offer(self.purpose, &format!("brewctl {}{options}", self.command));
    }
}
