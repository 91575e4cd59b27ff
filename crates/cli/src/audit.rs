//! `brewctl audit`, which lists the latest operator actions.

use std::process::ExitCode;

use comfy_table::ContentArrangement;
use operations::audit::{self, Entry};
use telemetry::output::{line, note, printable, table};

use crate::outbox::selector::OutboxSelector;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Number of entries to show.
    #[arg(long, default_value_t = 50)]
    count: u16,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (mut entries, mut pool) = (Vec::new(), operations::Pool::default());
    for database in args.selector.all().await?.all() {
        entries.extend(audit::entries(&mut pool, database, args.count).await?);
    }
    let entries = audit::newest(entries, args.count);
    if args.json {
        line(serde_json::to_string_pretty(&entries)?);
    } else if entries.is_empty() {
        note("no operator actions have been recorded");
    } else {
        let mut table = table();
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_header(["time", "database", "action", "subject", "by", "reason"]);
        for Entry { at, database, action, subject, by, why } in entries {
            table.add_row([at, database, action, subject, by, why].map(|text| printable(&text)));
        }
        line(table);
    }
    Ok(ExitCode::SUCCESS)
}
