//! `outbox-publisher --dry-run`: shows what Brew would send, and fails unless the handover would work.

use outbox::internal::check_standby_names;
use relay::internal::{Data, Event};
use serde_json::json;

use super::{
    Source,
    comparison::{self, Verdict},
    handover::{Inspected, SampledTable, inspect_source, require_mappable},
};
use crate::{
    Error,
    doctor::problems_of,
    output::print_line,
    settings::{Config, schema},
};

/// Runs `outbox-publisher --dry-run`.
///
/// # Errors
/// Returns an error if Brew could not take over, would park a table's rows, or would change the form of the records.
pub async fn dry_run(all: &Config) -> Result<(), Error> {
    all.base.validate()?;
    for (name, source) in &all.connectors {
        let failed = |error| Error::Cdc(name.clone(), error);
        let mut inspected = inspect_source(all, name).await.map_err(failed)?;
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
            check_handover(all, name, &mut inspected).await.map_err(failed)?;
        }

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

async fn check_handover(all: &Config, name: &str, inspected: &mut Inspected) -> Result<(), outbox::Error> {
    let problems = problems_of(all, name).await;
    if !problems.is_empty() {
        problems.iter().for_each(|text| print_line(format_args!("problem: {text}")));
        return Err(outbox::Error::NotReadyForCdc {
            what: format!("{} problem(s) found", problems.len()),
            fix: "keep the connector running until the dry run passes".to_owned(),
        });
    }

    match comparison::compare(all, name, inspected).await? {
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
