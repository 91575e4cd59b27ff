//! The checks that `doctor` runs on a source in connector mode.

use std::collections::BTreeSet;

use outbox::{
    Error, SessionOptions,
    connection::own_schema,
    connector::{Status, check_no_other_writer, check_spill_grant, check_state_is_kept, is_spill, status},
    wal::check_standby_names,
};
use tokio_postgres::Client;

use super::report::Report;
use crate::{
    connector::{
        Source,
        comparison::{self, Verdict},
        handover::inspect_source,
        prerequisites::is_installed,
    },
    settings::Settings,
};

/// Returns whether the outbox needs the other checks. It does not if the publisher's first start will install it.
pub(super) async fn check(
    client: &mut Client,
    session: &SessionOptions,
    source: Option<&Source>,
    topics: &mut BTreeSet<String>,
    report: &mut Report,
) -> Result<bool, Error> {
    check_stream(client, report).await?;
    match check_state_is_kept(client).await {
        Err(Error::NotReadyForCdc { what, fix }) => report.problem(what, fix),
        result => result?,
    }
    if source.is_some() || is_spill(client).await? {
        match check_standby_names(client).await {
            Err(Error::NotReadyForCdc { what, fix }) => report.warning(what, fix),
            result => result?,
        }
    }

    let Some(source) = source else { return Ok(true) };
    let inspect = async {
        outbox::cdc::Changes::check_connection(session).await?;
        check_spill_grant(client).await?;
        source.inspect(client, session).await
    };
    let found = match inspect.await {
        Err(Error::NotReadyForCdc { what, fix }) => {
            report.problem(what, fix);
            return Ok(false);
        }
        found => found?,
    };
    topics.extend(found.topics());
    found.warnings.iter().for_each(|warning| report.warning(warning, "see docs/outbox/replace-debezium.md"));
    found.problems.iter().for_each(|problem| report.problem(problem, "correct the connector's file"));
    if !found.is_taken_over {
        report.warning("Brew has not taken over the slot", "stop the connector, and start outbox-publisher");
    }

    let schema = own_schema(client, &session.url).await?.unwrap_or_default();
    is_installed(client, &schema).await
}

/// Reports an installed outbox that the takeover would refuse as its spill.
pub(super) async fn check_unused(client: &Client, report: &mut Report) -> Result<(), Error> {
    if is_spill(client).await? {
        return Ok(());
    }
    match check_no_other_writer(client).await {
        Err(Error::NotReadyForCdc { what, fix }) => report.problem(what, fix),
        checked => checked?,
    }
    Ok(())
}

/// Before the takeover, compares Brew's records with the connector's.
pub(super) async fn check_records(settings: &Settings, name: &str, report: &mut Report) -> Result<(), Error> {
    let mut inspected = inspect_source(settings, name).await?;
    if inspected.found.is_taken_over {
        return Ok(());
    }
    match comparison::compare(settings, name, &mut inspected).await? {
        Verdict::Same(found) => report.ok(found),
        Verdict::Unsure(found) => report.warning(found, comparison::UNSURE_FIX),
        Verdict::Different(found) => report.problem(found, comparison::CONVERTER_FIX),
    }
    Ok(())
}

async fn check_stream(client: &Client, report: &mut Report) -> Result<(), Error> {
    let Some(stream) = status(client).await? else { return Ok(()) };
    let found = format!(
        "the slot {} is {:.0} s behind, and retains {} MB of WAL",
        stream.slot,
        stream.lag_seconds,
        stream.retained_wal_bytes / 1_000_000
    );
    let fix = "start outbox-publisher with the connector's file, or read its /readyz and log";
    if let Some((problem, fix)) = stream.problem.as_ref().zip(stream.fix.as_ref()) {
        report.problem(problem, fix);
    }

    match stream {
        Status { is_stopped: true, .. } => {}
        _ if stream.is_late() => report.problem(found, fix),
        Status { is_active: false, .. } => {
            report.warning(format_args!("{found}; no publisher reads it"), fix)
        }
        _ => report.ok(found),
    }
    Ok(())
}
