//! The step of the lab tutorial that places orders through gRPC. It starts order-service and stops it afterwards.

use std::time::Duration;

use anyhow::Context;
use local_dev::local::State;
use operations::shop::client::{Orders, Server};

use super::service;
use crate::{
    sample_orders::{MENU, order_request},
    service_process::{ServiceProcess, free_address},
};

/// Starts order-service, places `count` orders and stops it. Returns a summary line.
pub(crate) async fn run_service(state: &State, count: u32) -> anyhow::Result<String> {
    let address = free_address()?;
    let mut command = service::order_service(state)?;
    let mut process = ServiceProcess::spawn("order-service", command.env("BREW__GRPC__ADDRESS", &address))?;
    let placed = place(&address, count, &mut process).await;
    process.stop().await?;
    let ids = placed?;
    Ok(match (ids.first(), ids.last()) {
        (Some(first), Some(last)) => format!("placed {count} orders through gRPC: {first} to {last}"),
        _ => "placed no orders".to_owned(),
    })
}

async fn place(address: &str, count: u32, process: &mut ServiceProcess) -> anyhow::Result<Vec<String>> {
    let mut client = connect(&Server::at(&format!("http://{address}"))?, process).await?;
    let mut ids = Vec::new();
    for (number, sku) in (0..count).zip(MENU.into_iter().cycle()) {
        let request = order_request(&format!("customer-{}", number % 10), &[(sku, 1)], "");
        let placed = client.place_order(request).await.context("failed to place an order")?.into_inner();
        ids.push(placed.order.context("the response has no order")?.order_id);
    }
    Ok(ids)
}

/// Connects to order-service. Retries for up to 15 s, because the service may still be starting.
async fn connect(server: &Server, process: &mut ServiceProcess) -> anyhow::Result<Orders> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(15);
    loop {
        let client = server.orders().await;
        if client.is_ok() || tokio::time::Instant::now() > deadline {
            return client.context("cannot connect to order-service");
        }
        process.ensure_running()?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
