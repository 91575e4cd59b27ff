//! Runs the shop in the foreground until Ctrl-C or SIGTERM.

use std::process::ExitCode;

use local_dev::{interrupt::Interrupt, profile::Profile};
use telemetry::output::{line, note};

use super::services::{open, prepare};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    profile: Profile,
    /// Percentage of payment provider calls that get a simulated fault.
    #[arg(long, default_value_t = 0)]
    misbehave: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let interrupt = Interrupt::listen()?;
    let state = prepare(&args.profile).await?;
    let shop = open(&state, args.misbehave).await?;
    line(format_args!("export BREW_ORDER_SERVICE={}", shop.orders_url));
    line(format_args!("export BREW_INVENTORY_SERVICE={}", shop.inventory_url));
    for (name, value) in state.jaeger().iter().flat_map(|jaeger| jaeger.variables()) {
        line(format_args!("export {name}={value}"));
    }
    line(format_args!("export BREW_CONSOLE_METRICS={}", shop.consumer_admin_urls.join(",")));
    note("the shop is running; press Ctrl-C to stop it");
    interrupt.wait().await;
    note("stopping ...");
    shop.close().await?;
    Ok(ExitCode::SUCCESS)
}
