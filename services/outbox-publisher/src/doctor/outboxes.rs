//! Lists the outboxes that `doctor` checks.

use outbox::shared::Schemas;

use super::{connection_fix::connection_fix, report::Report};
use crate::settings::{Settings, SourceSettings};

/// One outbox to check.
pub(super) struct Outbox {
    /// The source's name, followed by `/SCHEMA` for a tenant.
    pub(super) name: String,
    pub(super) source: SourceSettings,
    /// The name of the source whose pattern matches this outbox, if it is a tenant.
    pub(super) pattern: Option<String>,
}

pub(super) async fn list_outboxes(settings: &Settings, report: &mut Report) -> Vec<Outbox> {
    let mut outboxes = Vec::new();
    for (name, source) in &settings.sources {
        report.subject = settings.subject(name);
        let pattern = source.is_pattern().then(|| name.clone());
        match source.expand(name, Schemas::WithOutbox).await {
            Ok(found) if found.is_empty() => {
                report
                    .warning("no schema that matches the pattern has an outbox", "outbox-publisher migrate");
            }
            Ok(found) => {
                for (name, source) in found {
                    outboxes.push(Outbox { name, source, pattern: pattern.clone() });
                }
            }
            Err(error) => report.problem(telemetry::chain(&error), connection_fix(&error)),
        }
    }
    outboxes
}
