//! Runs the publisher's `doctor` checks with the console's logins.

use outbox::admin::finding::Finding;
use outbox_publisher::{
    doctor,
    settings::{Inputs, Settings},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    monitor::Monitor,
    options::Options,
    problem::{Problem, Result},
};

/// The publisher's settings would reject the console's own variables as unknown.
const OWN_VARIABLES: &[&str] = &["BREW__AUTH__", "BREW__TLS__"];

/// Checks the publisher's settings file, if there is one. Otherwise checks the console's outboxes and brokers with the
/// publisher's default settings. Returns the problems first, and then the warnings.
pub(super) async fn run(options: &Options, monitor: &Monitor) -> Result<Vec<Finding>> {
    let file = options.advisor.config.clone();
    let mut inputs = Inputs { file, foreign_variables: OWN_VARIABLES, ..Inputs::default() };
    if inputs.file.is_none() {
        let outboxes = monitor.outboxes.get().await?;
        let urls = outboxes.iter().map(|outbox| (outbox.name.clone(), outbox.database.url.clone()));
        inputs.sources = (!outboxes.is_empty()).then(|| urls.collect());
        inputs.kafka_brokers = Some(options.kafka.brokers.clone());
    }

    // The checks have their own task, so that they neither delay the samples nor end the console by a panic.
    let check = tokio::spawn(async move { doctor::check(Settings::load(&inputs), &[], |_| ()).await });
    let mut findings = AbortOnDropHandle::new(check).await.map_err(Problem::unavailable)?.findings;
    findings.sort_by_key(|finding| finding.level);
    Ok(findings)
}
