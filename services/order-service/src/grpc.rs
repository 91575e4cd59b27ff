//! The gRPC API: converts requests to use case calls, and orders to protobuf messages.

use std::{pin::Pin, sync::Arc, time::Duration};

use auth::{Caller, Guard, Quota, Share};
use database::{Gate, Permit, with_timeout};
use events::{OrderId, Sku};
use outbox::Wake;
use proto::order::v1::{
    self as pb, CancelOrderRequest, CancelOrderResponse, GetOrderRequest, GetOrderResponse,
    ListOrdersRequest, ListOrdersResponse, PlaceOrderRequest, PlaceOrderResponse, WatchOrderRequest,
    WatchOrderResponse, order_service_server::OrderService,
};
use sea_orm::DatabaseConnection;
use shop_service::recovery::restore::{Fence, Monitor};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::{
    Error,
    admission::{Admission, overloaded},
    app::{Placed, cancel_order, get_order, list_orders},
    domain::{Invalid, NewOrder, Order, OrderStatus, RequestedLine},
    group_commit::GroupCommit,
    restore_wait::{RESTORE_CHECK_WAIT, RestoreWait},
    watches::WatchedOrders,
};

const DEFAULT_PAGE: i32 = 20;
const MAX_PAGE: i32 = 100;

pub(crate) struct Orders {
    pub(crate) guard: Guard,
    pub(crate) db: DatabaseConnection,
    pub(crate) gate: Arc<Gate>,
    pub(crate) admission: Admission,
    pub(crate) topic: String,
    pub(crate) group_commit: GroupCommit,
    pub(crate) watched: WatchedOrders,
    pub(crate) shutdown: CancellationToken,
    /// Wakes the outbox publishers after each commit that appended an event to the outbox.
    pub(crate) wake: Wake,
    /// Limits concurrent gRPC calls to `grpc.max_calls`.
    pub(crate) call_permits: Semaphore,
    pub(crate) call_quota: Quota,
    /// Limits open `WatchOrder` streams to `grpc.max_watches`.
    pub(crate) watch_permits: Arc<Semaphore>,
    pub(crate) watch_quota: Quota,
    /// The restore check that `CancelOrder` waits for. It is `None` if `orders.background` is off.
    pub(crate) restore_check: Option<Monitor>,
    pub(crate) restore_wait: Arc<RestoreWait>,
}

impl Orders {
    /// Takes one of the `grpc.max_calls` permits, or returns `RESOURCE_EXHAUSTED` if none is free. Without this limit,
    /// an overload would make every gRPC call queue for a database connection until it times out.
    fn admit(&self, caller: &Caller) -> Result<(Share, SemaphorePermit<'_>), Status> {
        self.call_quota.take(caller).zip(self.call_permits.try_acquire().ok()).ok_or_else(|| {
            overloaded("too many requests in progress", Duration::from_millis(fastrand::u64(50..250)))
        })
    }

    /// Places `new`. After a database restart or restore, waits for the restore check first.
    async fn place(&self, new: NewOrder) -> Result<Placed, Error> {
        match self.group_commit.place(new.clone()).await {
            Err(Error::RestorePending) => {
                self.shutdown.run_until_cancelled(self.restore_wait.wait()).await;
                self.group_commit.place(new).await
            }
            result => result,
        }
    }

    /// Returns order `id` if `caller` may see it. Another customer's order is reported as missing, so that customers
    /// cannot find out which orders exist.
    async fn own_order(&self, caller: &Caller, id: OrderId) -> Result<Order, Error> {
        Some(get_order(&self.db, id).await?)
            .filter(|order| caller.acts_for(&order.customer))
            .ok_or(Error::NoOrder(id.to_string()))
    }

    /// Takes one of the `grpc.max_calls` permits, and then waits for a database connection.
    async fn enter(&self, caller: &Caller) -> Result<((Share, SemaphorePermit<'_>), Permit), Status> {
        Ok((self.admit(caller)?, self.gate.enter().await.map_err(Error::from)?))
    }
}

#[tonic::async_trait]
impl OrderService for Orders {
    async fn place_order(
        &self,
        request: Request<PlaceOrderRequest>,
    ) -> Result<Response<PlaceOrderResponse>, Status> {
        let caller = self.guard.caller(request.metadata()).await?;
        let ticket = self.admission.check()?;
        let _admitted = self.admit(&caller)?;
        let mut body = request.into_inner();
        body.customer = caller.customer(body.customer)?;
        let new = NewOrder::try_from(body).map_err(Error::Invalid)?;

        let placed = self.place(new).await?;
        if !placed.replayed {
            ticket.count_placed();
        }
        self.wake.wake();
        tracing::Span::current().record("brew.order.id", placed.order.saga.order_id.to_string());
        let order = Some(message(placed.order));
        Ok(Response::new(PlaceOrderResponse { order, replayed: placed.replayed }))
    }

    async fn get_order(
        &self,
        request: Request<GetOrderRequest>,
    ) -> Result<Response<GetOrderResponse>, Status> {
        let caller = self.guard.caller(request.metadata()).await?;
        let _permit = self.enter(&caller).await?;
        let id = order_id(&request.into_inner().order_id)?;
        let order = self.own_order(&caller, id).await?;
        Ok(Response::new(GetOrderResponse { order: Some(message(order)) }))
    }

    async fn list_orders(
        &self,
        request: Request<ListOrdersRequest>,
    ) -> Result<Response<ListOrdersResponse>, Status> {
        let caller = self.guard.caller(request.metadata()).await?;
        let _permit = self.enter(&caller).await?;
        let body = request.into_inner();
        let size = match body.page_size {
            0 => DEFAULT_PAGE,
            size if (1..=MAX_PAGE).contains(&size) => size,
            size => return Err(invalid("page_size", format!("must be 0 to {MAX_PAGE}, not {size}"))),
        };
        if body.customer.contains('\0') {
            return Err(invalid("customer", "must not contain U+0000".to_owned()));
        }
        let customer = caller.customer(body.customer)?;
        let customer = Some(customer.as_str()).filter(|customer| !customer.is_empty());
        let before = match body.page_token.as_str() {
            "" => None,
            token => Some(
                token
                    .parse::<OrderId>()
                    .map_err(|_| invalid("page_token", "must come from next_page_token".to_owned()))?,
            ),
        };
        let page = list_orders(&self.db, customer, before, size.unsigned_abs().into()).await?;
        Ok(Response::new(ListOrdersResponse {
            orders: page.orders.into_iter().map(message).collect(),
            next_page_token: page.next.map(|id| id.to_string()).unwrap_or_default(),
        }))
    }

    async fn cancel_order(
        &self,
        request: Request<CancelOrderRequest>,
    ) -> Result<Response<CancelOrderResponse>, Status> {
        let caller = self.guard.caller(request.metadata()).await?;
        if let Some(check) = &self.restore_check {
            tokio::time::timeout(RESTORE_CHECK_WAIT, check.passed())
                .await
                .map_err(|_| Error::CancellationsWait)?;
        }
        let _permit = self.enter(&caller).await?;
        let id = order_id(&request.into_inner().order_id)?;
        if caller.require_operator().is_err() {
            self.own_order(&caller, id).await?;
        }
        let fence = if self.restore_check.is_some() { Fence::Required } else { Fence::Optional };
        let order = cancel_order(&self.db, fence, &self.topic, id, caller.operator_name()).await?;
        self.wake.wake();
        Ok(Response::new(CancelOrderResponse { order: Some(message(order)) }))
    }

    type WatchOrderStream = Pin<Box<dyn Stream<Item = Result<WatchOrderResponse, Status>> + Send>>;

    async fn watch_order(
        &self,
        request: Request<WatchOrderRequest>,
    ) -> Result<Response<Self::WatchOrderStream>, Status> {
        let caller = self.guard.caller(request.metadata()).await?;
        let watch_permit = Arc::clone(&self.watch_permits).try_acquire_owned().ok();
        let watch_permit = watch_permit.zip(self.watch_quota.take(&caller)).ok_or_else(|| {
            Status::resource_exhausted("too many WatchOrder streams are open; poll with GetOrder instead")
        })?;
        let _permit = self.enter(&caller).await?;
        let id = order_id(&request.into_inner().order_id)?;
        let first = self.own_order(&caller, id).await?;
        let (changes, stream) = mpsc::channel(1);
        let pool = (self.db.clone(), Arc::clone(&self.gate));
        let watch = watch(pool, first, self.watched.clone(), changes, self.shutdown.clone());
        tokio::spawn(async move {
            watch.await;
            drop(watch_permit);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

impl TryFrom<PlaceOrderRequest> for NewOrder {
    type Error = Invalid;

    fn try_from(request: PlaceOrderRequest) -> Result<Self, Invalid> {
        let line = |line: pb::OrderLine| RequestedLine { sku: Sku(line.sku), quantity: line.quantity };
        let lines = request.lines.into_iter().map(line).collect();
        Self::parse(request.customer, lines, request.idempotency_key, request.payment_token)
    }
}

/// Streams `order` to the client, followed by each later version of it. Stops when the order reaches a final status,
/// the client disconnects or the service shuts down.
async fn watch(
    (db, gate): (DatabaseConnection, Arc<Gate>),
    order: Order,
    watched: WatchedOrders,
    changes: mpsc::Sender<Result<WatchOrderResponse, Status>>,
    shutdown: CancellationToken,
) {
    let (id, mut sent) = (order.saga.order_id, order.saga.version);
    let mut versions = watched.subscribe(id, sent);
    let mut next = Some(Ok(order));
    loop {
        if let Some(change) = next.take() {
            let last = change.as_ref().is_ok_and(|order| order.saga.status.is_final());
            let change = change
                .map(|order| WatchOrderResponse { order: Some(message(order)) })
                .map_err(|error: Error| Status::from(error));
            let failed = change.is_err();
            if changes.send(change).await.is_err() || failed || last {
                return;
            }
        }
        tokio::select! {
            Ok(()) = versions.changed() => {}
            () = changes.closed() => return,
            () = shutdown.cancelled() => {
                // An explicit `UNAVAILABLE` lets the client know that it should reconnect.
                let _closed = changes.send(Err(Status::unavailable("the service is shutting down"))).await;
                return;
            }
        }
        let reload = async {
            let _permit = gate.enter().await?;
            // The gRPC timeout does not cover this task, so the query needs its own timeout.
            with_timeout(get_order(&db, id)).await
        };
        next = match reload.await {
            Ok(order) if order.saga.version == sent => None,
            Ok(order) => {
                sent = order.saga.version;
                Some(Ok(order))
            }
            Err(error) => Some(Err(error)),
        };
    }
}

fn order_id(text: &str) -> Result<OrderId, Status> {
    text.parse().map_err(|error: events::IdError| invalid("order_id", error.to_string()))
}

fn invalid(field: &str, problem: String) -> Status {
    Error::Invalid(Invalid::new(field, problem)).into()
}

fn message(order: Order) -> pb::Order {
    let saga = order.saga;
    let status = match saga.status {
        OrderStatus::Pending => pb::OrderStatus::Pending,
        OrderStatus::Confirmed => pb::OrderStatus::Confirmed,
        OrderStatus::Cancelled => pb::OrderStatus::Cancelled,
        OrderStatus::Completed => pb::OrderStatus::Completed,
    };
    let created_at = prost_types::Timestamp {
        seconds: order.created_at.unix_timestamp(),
        nanos: i32::try_from(order.created_at.nanosecond()).unwrap_or_default(),
    };
    pb::Order {
        order_id: saga.order_id.to_string(),
        customer: order.customer,
        status: status.into(),
        lines: order
            .lines
            .into_iter()
            .map(|line| pb::PricedLine {
                sku: line.sku.0,
                quantity: line.quantity,
                unit_price_minor: line.unit_price_minor,
            })
            .collect(),
        total_minor: saga.total_minor,
        currency: saga.currency,
        version: saga.version,
        created_at: Some(created_at),
        cancel_reason: saga.cancel_reason.map(|reason| reason.as_str().to_owned()).unwrap_or_default(),
    }
}
