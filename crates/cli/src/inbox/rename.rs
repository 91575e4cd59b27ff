//! `brewctl inbox rename`.

use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use local_dev::arguments::topic_name;
use operations::rename::{Rename, Renamed};
use telemetry::output::{line, note, printable};

use crate::{
    attribution::Attribution,
    offer::offer,
    selection::{Selector, announce_change},
};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The consumer's new name.
    #[arg(value_name = "NEW", value_parser = topic_name)]
    new_name: String,
    /// The consumer's present name in the inbox.
    #[arg(long, value_name = "OLD", value_parser = NonEmptyStringValueParser::new())]
    of: String,
    /// The Kafka consumer group of an unwatched consumer with its own client, if it has another name.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    #[command(flatten)]
    databases: Selector,
    /// Run the checks, and show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    runtime::fault::arm_from_env()?;
    let Args { new_name, of: old_name, group, databases, dry_run, attribution } = &args;
    let database = databases.inbox(Some(old_name)).await?;
    announce_change(&database.url);
    let rename = Rename {
        database: &database,
        kafka: &databases.target.kafka_of(&database)?,
        old_name,
        new_name,
        group: group.as_deref(),
        decider: attribution.decider(),
        dry_run: *dry_run,
    };

    let print = |text: &str| line(printable(&format!("{}{text}", if *dry_run { "dry run: " } else { "" })));
    let renamed = rename.run().await?;
    match &renamed {
        Some(renamed) => describe(&rename, renamed).iter().for_each(|text| print(text)),
        None => print(&format!("{old_name} was already renamed to {new_name}.")),
    }
    note("Events from before the rename can no longer be replayed.");
    if *dry_run {
        return Ok(ExitCode::SUCCESS);
    }

    note(format_args!(
        "Use {new_name} wherever the consumer has its name, also in inbox_accept and inbox_prune. Then start it."
    ));
    note(
        "Take a new backup now. An older one lacks the new name, so a restore would apply every event again.",
    );
    if renamed.is_some_and(|renamed| renamed.is_paused) {
        let options = databases.advisor().await.for_consumer(new_name, &database);
        offer("end its pause", &format!("brewctl inbox resume{options}"));
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(rename: &Rename<'_>, Renamed { ids, group, created_topics, .. }: &Renamed) -> Vec<String> {
    let Rename { old_name, new_name, .. } = *rename;
    let mut lines = vec![format!("{old_name} is now {new_name}, with {ids} id(s).")];
    lines.push(match group == old_name {
        true => format!("The group {new_name} has the offsets of the group {old_name}."),
        false => format!("The group {group} keeps its name and its offsets."),
    });
    lines.extend(created_topics.iter().map(|topic| format!("Created {topic}.")));
    lines
}
