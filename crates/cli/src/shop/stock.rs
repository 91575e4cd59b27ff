//! `brewctl stock`, a command-line client of inventory-service.

use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand};
use proto::inventory::v1::{ListStockRequest, RestockRequest};
use serde_json::json;
use telemetry::output::line;

#[derive(Args)]
pub(crate) struct StockArgs {
    /// URL of inventory-service.
    #[arg(long, env = "BREW_INVENTORY_SERVICE", default_value = "http://127.0.0.1:50052", global = true)]
    inventory_service: String,
    #[command(flatten)]
    login: operations::shop::login::Login,
    /// Print JSON, for scripts.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Show the available quantity of each SKU (the default).
    List,
    /// Add stock.
    Add {
        /// The SKU, for example latte.
        sku: String,
        /// Number of units to add.
        quantity: i32,
    },
}

pub(crate) async fn run(args: StockArgs) -> anyhow::Result<ExitCode> {
    let url = args.inventory_service;
    let unreachable = || format!("cannot connect to inventory-service at {url} (--inventory-service)");
    let mut client = args.login.server(&url)?.inventory().await.with_context(unreachable)?;
    let levels = match args.command.unwrap_or(Command::List) {
        Command::List => client.list_stock(ListStockRequest {}).await?.into_inner().levels,
        Command::Add { sku, quantity } => {
            let idempotency_key = uuid::Uuid::new_v4().to_string();
            let request = RestockRequest { sku, quantity, idempotency_key };
            client.restock(request).await?.into_inner().level.into_iter().collect()
        }
    };
    if args.json {
        let levels: Vec<_> =
            levels.iter().map(|level| json!({"sku": level.sku, "available": level.available})).collect();
        line(serde_json::to_string_pretty(&levels)?);
        return Ok(ExitCode::SUCCESS);
    }
    for level in levels {
        line(format_args!("{:<20} {:>9}", level.sku, level.available));
    }
    Ok(ExitCode::SUCCESS)
}
