//! `brewctl end-offsets`, which prints the end offset of each Kafka partition.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use serde_json::json;
use telemetry::output::{align_numbers, line, table};

use crate::selection::Target;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Show this topic instead of the shop's topics. Can be repeated.
    #[arg(long)]
    topic: Vec<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let is_for_shop = args.topic.is_empty();
    let kafka = args.target.kafka(is_for_shop)?;
    let mut topics = args.topic;
    if is_for_shop {
        topics.extend(operations::topics::topic_specs().into_iter().map(|spec| spec.name));
    }

    let mut ends = Vec::new();
    for topic in topics {
        let ranges = match messaging::admin::offsets(&kafka, &topic, TIMEOUT).await {
            ranges if is_for_shop => {
                ranges.context("cannot read the demo's topics; for your own, pass --topic")?
            }
            ranges => ranges?,
        };
        ends.push((topic, ranges.into_iter().map(|range| range.end).collect::<Vec<_>>()));
    }
    if args.json {
        let all: Vec<_> =
            ends.iter().map(|(topic, ends)| json!({"topic": topic, "end_offsets": ends})).collect();
        line(serde_json::to_string_pretty(&all)?);
    } else {
        show(&ends);
    }
    Ok(ExitCode::SUCCESS)
}

fn show(ends: &[(String, Vec<i64>)]) {
    let partitions = ends.iter().map(|(_, ends)| ends.len()).max().unwrap_or_default();
    let mut table = table();
    let numbers = (0..partitions).map(|number| number.to_string());
    table.set_header(std::iter::once("topic".to_owned()).chain(numbers).chain(["total".to_owned()]));
    for (topic, ends) in ends {
        let counts = ends.iter().chain([&ends.iter().sum()]).map(i64::to_string).collect::<Vec<_>>();
        table.add_row(std::iter::once(topic.clone()).chain(counts));
    }
    align_numbers(&mut table);
    line(table);
}
