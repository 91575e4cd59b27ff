//! Reports why an inbox is not pruned: in the log, in a metric, and in the database for commands and the console.

use opentelemetry::KeyValue;
use sea_orm::{DatabaseConnection, DbErr, RuntimeErr, sqlx};
use telemetry::{Reason, catalogue, metrics};

/// This does not advise a shorter topic retention, because that can delete unread records.
pub const TOPIC_RETENTION_FIX: &str = "raise inbox.retention_ms, or set it to 0 to keep the ids forever";

/// A batch locks the offsets of its partitions. The next run updates the rows that this one skips.
const STORE: &str = "
    update inbox_offsets set pruning_problem = $2
     where ctid = any (array(select ctid from inbox_offsets
                              where consumer = $1 and pruning_problem is distinct from $2
                                for update skip locked))";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Cause {
    TopicRetention,
    UnknownRetention,
    Delete,
}

impl Cause {
    const ALL: [Self; 3] = [Self::TopicRetention, Self::UnknownRetention, Self::Delete];

    fn label(self) -> &'static str {
        match self {
            Self::TopicRetention => "topic_retention",
            Self::UnknownRetention => "unknown_retention",
            Self::Delete => "delete",
        }
    }

    fn fix(self) -> &'static str {
        match self {
            Self::TopicRetention => TOPIC_RETENTION_FIX,
            Self::UnknownRetention => {
                "make sure that the topics exist, and grant the Kafka login DescribeConfigs on them"
            }
            Self::Delete => {
                "remove the cause; the login needs SELECT, UPDATE and DELETE on processed_outbox_ids"
            }
        }
    }
}

pub(crate) struct Problem {
    cause: Cause,
    reason: Reason,
}

impl Problem {
    pub(crate) fn new(cause: Cause, error: &(dyn std::error::Error + 'static)) -> Self {
        Self { cause, reason: database::reason(error) }
    }
}

/// `None` clears the previous report.
pub(crate) async fn report(db: &DatabaseConnection, consumer: &str, problem: Option<Problem>) {
    for cause in Cause::ALL {
        let labels = [KeyValue::new("group", consumer.to_owned()), KeyValue::new("cause", cause.label())];
        let applies = problem.as_ref().is_some_and(|problem| problem.cause == cause);
        metrics::gauge(&catalogue::CONSUMER_PRUNING).record(applies.into(), &labels);
    }

    if let Some(Problem { cause, reason }) = &problem {
        tracing::warn!(
            consumer,
            error = format!("{reason}; fix: {}", cause.fix()),
            "the inbox is not pruned"
        );
    }

    let text = problem.map(|Problem { cause, reason }| format!("{}; fix: {}", reason.text(), cause.fix()));
    let store = async {
        let stored = store(db.get_postgres_connection_pool(), consumer, text).await;
        stored.map_err(|error| DbErr::Exec(RuntimeErr::SqlxError(error.into())))
    };
    // The role may lack the grant on `inbox_offsets`.
    if let Err(error) = database::with_timeout(store).await {
        tracing::debug!(consumer, error = %database::reason(&error), "failed to store the result of pruning");
    }
}

/// Uses no named statement, so that it works behind any pooler.
async fn store(pool: &sqlx::PgPool, consumer: &str, text: Option<String>) -> sqlx::Result<()> {
    let mut tx = pool.begin_with("begin isolation level read committed").await?;
    sqlx::query(STORE).bind(consumer).bind(text).persistent(false).execute(&mut *tx).await?;
    tx.commit().await
}
