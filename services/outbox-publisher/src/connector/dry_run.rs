//! `outbox-publisher --dry-run`: shows what Brew would send, and fails unless the handover would work.

use outbox::wal::check_standby_names;
use relay::connector::{Data, Event};
use serde_json::json;

use super::{
    Source,
    comparison::{self, Verdict},
    handover::{Inspected, SampledTable, inspect_source, require_mappable},
};
use crate::{Error, doctor::problems_of, output::print_line, settings::Settings};

/// Runs `outbox-publisher --dry-run`.
///
/// # Errors
/// Returns an error if there is no connector. Also returns one if Brew could not take over, would park a table's rows,
/// or would change the form of the records.
pub async fn dry_run(settings: &Settings) -> Result<(), Error> {
    if settings.connectors.is_empty() {
        return Err(Error::NoConnector);
    }
    settings.validate()?;

    for (name, source) in &settings.connectors {
        let failed = |error| Error::Source(name.clone(), error);
        let mut inspected = inspect_source(settings, name).await.map_err(failed)?;
        for SampledTable { table, events } in &inspected.found.tables {
            let table = format!("{}.{}", table.schema, table.name);
            print_line(format_args!("would publish {table}; the records of {} of its rows:", events.len()));
            events.iter().for_each(print_sample);
        }
        differences(source).iter().for_each(|text| print_line(format_args!("difference: {text}")));
        inspected.found.warnings.iter().for_each(|text| print_line(format_args!("warning: {text}")));

        require_mappable(name, &inspected.found)?;
        check_standby_names(&inspected.client).await.map_err(failed)?;
        if !inspected.found.is_taken_over {
            check_handover(settings, name, &mut inspected).await.map_err(failed)?;
        }

        let schema = settings.sources[name].schema().unwrap_or_default();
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

async fn check_handover(
    settings: &Settings,
    name: &str,
    inspected: &mut Inspected,
) -> Result<(), outbox::Error> {
    let problems = problems_of(settings, name).await;
    if !problems.is_empty() {
        for problem in &problems {
            let fix = problem.fix.as_ref().map(ToString::to_string).unwrap_or_default();
            print_line(format_args!("problem: {}: {fix}", problem.found));
        }
        return Err(outbox::Error::NotReadyForCdc {
            what: format!("{} problem(s) found", problems.len()),
            fix: "keep the connector running until the dry run passes".to_owned(),
        });
    }

    match comparison::compare(settings, name, inspected).await? {
        Verdict::Same(found) => print_line(found),
        Verdict::Unsure(found) => print_line(format_args!("warning: {found}; {}", comparison::UNSURE_FIX)),
        Verdict::Different(what) => {
            return Err(outbox::Error::NotReadyForCdc { what, fix: comparison::CONVERTER_FIX.to_owned() });
        }
    }
    Ok(())
}

fn differences(source: &Source) -> Vec<&'static str> {
    let mut all = vec![
        "records have the header event-id instead of the headers __debezium.context.*",
        "a record without a timestamp column has its transaction's commit time",
        "Brew sends no heartbeats",
        "docs/outbox/replace-debezium.md lists the rare cases, such as the partition of a null key",
    ];
    if source.connector.router_is("table.expand.json.payload", "true") {
        all.push(
            "if the objects of an expanded array differ, their fields may have another order, and \
             no nested field is dropped",
        );
    }
    all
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
