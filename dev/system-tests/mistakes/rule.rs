//! The one rule that judges every mistake.

use std::time::Duration;

use operations::shop::SERVICES;
use testkit::{until, within};
use tokio::time::{Instant, sleep_until};

use crate::{
    mistake::Mistake,
    shop::{GATEWAY, INVENTORY, ORDERS, Shop},
};

/// Selects the orders that were placed before the mistake.
pub(crate) const EARLIER: &str = "id <= :last_earlier_id";
const ALL: &str = "true";

const RATE: u32 = 20;
/// At this rate, the orders that wait in a long case stay below the backlog that the shop always allows.
const LONG_RATE: u32 = 8;
/// A failing event can become a dead letter after 30 seconds, and is retried at least every five.
const DURATION: Duration = Duration::from_secs(40);
const MAX_UNTOUCHED_MS: i64 = 10_000;

pub(crate) const HELD_OFFSET: Finding = Finding { text: "retrying events", limit: Duration::from_mins(2) };
pub(crate) const STALLED_PIPELINE: Finding =
    Finding { text: "timeouts are suspended", limit: Duration::from_mins(2) };
pub(crate) const STUCK_ORDER: Finding = Finding { text: "is stuck", limit: Duration::from_mins(5) };

#[derive(Clone, Copy)]
pub(crate) struct Finding {
    text: &'static str,
    limit: Duration,
}

pub(crate) struct Case {
    service: &'static str,
    mistake: Mistake,
    /// A condition on order-service's `orders`.
    touched: &'static str,
    may_make_dead_letters: bool,
    rate: u32,
    duration: Duration,
    finding: Option<Finding>,
}

impl Case {
    /// A mistake that touches every order.
    pub(crate) fn new(service: &'static str, mistake: Mistake) -> Self {
        Self {
            service,
            mistake,
            touched: ALL,
            may_make_dead_letters: false,
            rate: RATE,
            duration: DURATION,
            finding: None,
        }
    }

    pub(crate) fn touching(self, touched: &'static str) -> Self {
        Self { touched, may_make_dead_letters: !matches!(self.mistake, Mistake::RowLock(_)), ..self }
    }

    pub(crate) fn without_dead_letters(self) -> Self {
        Self { may_make_dead_letters: false, ..self }
    }

    pub(crate) fn for_two_minutes(self) -> Self {
        Self { duration: Duration::from_mins(2), rate: LONG_RATE, ..self }
    }

    pub(crate) fn until_status_reports(self, finding: Finding) -> Self {
        Self { finding: Some(finding), rate: LONG_RATE, ..self }
    }

    pub(crate) async fn check(self) {
        let mut shop = Shop::open().await;
        self.mistake.prepare(&mut shop, self.service).await;
        shop.mix(RATE, 2).await;
        shop.await_final_orders().await;

        shop.during_mix(self.rate, self.make_and_undo(&shop)).await;

        if self.may_make_dead_letters {
            shop.brew("dlq redrive --all").await;
        } else {
            for service in SERVICES {
                assert_eq!(shop.dead_letters(service).await, 0, "dead letters of {service}");
            }
            assert_eq!(shop.count(ORDERS, "orders where cancel_reason = 'timed_out'").await, 0, "timeouts");
        }
        shop.await_final_orders().await;
        shop.brew("verify --wait 60s").await;
        assert_eq!(shop.count(GATEWAY, "authorizations where status = 'authorized'").await, 0, "held money");
        assert_eq!(shop.count(INVENTORY, "reservations where status = 'reserved'").await, 0, "held stock");

        if let Some(finding) = self.finding {
            assert!(!reports(&shop, finding).await);
        }
    }

    async fn make_and_undo(&self, shop: &Shop) {
        let warm_up = shop.last_order_id().await;
        until("the traffic", async || (shop.last_order_id().await > warm_up + 10).then_some(())).await;

        let session = self.mistake.make(shop, self.service).await;
        let began = Instant::now();
        let touched = match self.touched {
            ALL => None,
            some => Some(some.replace(":last_earlier_id", &shop.last_order_id().await.to_string())),
        };

        if let Some(finding) = self.finding {
            let is_reported = async || {
                sleep_until(Instant::now() + Duration::from_secs(5)).await;
                reports(shop, finding).await.then_some(())
            };
            within(finding.limit, finding.text, is_reported).await;
            assert!(began.elapsed() < finding.limit);
            println!("status reported {:?} after {:.0?}", finding.text, began.elapsed());
        }
        sleep_until(began + self.duration).await;
        if let Some(touched) = touched {
            assert_others_finish(shop, &format!("id > {warm_up} and not ({touched})")).await;
        }

        self.mistake.undo(shop, self.service, &session).await;
        // Once events have passed through all services, none waits that could still become a dead letter.
        let fixed_at = shop.database(ORDERS).number("select ceil(extract(epoch from now()))::bigint").await;
        let has_flowed = format!("pipeline_probe where flowing_at > to_timestamp({fixed_at})");
        shop.await_count(ORDERS, &has_flowed, 1).await;
    }
}

/// `untouched` is a condition on order-service's `orders`.
async fn assert_others_finish(shop: &Shop, untouched: &str) {
    let orders = format!("orders where {untouched} and id <= {}", shop.last_order_id().await);
    shop.await_count(ORDERS, &format!("{orders} and status in ('pending', 'confirmed')"), 0).await;
    assert_eq!(shop.count(ORDERS, &format!("{orders} and cancel_reason = 'timed_out'")).await, 0);

    let slowest = format!(
        "select (extract(epoch from max(at - created_at)) * 1000)::bigint
           from order_history, {orders} and order_id = id and to_status = 'completed'"
    );
    let slowest_ms = shop.database(ORDERS).number(&slowest).await;
    println!("the slowest of {} untouched orders took {slowest_ms} ms", shop.count(ORDERS, &orders).await);
    assert!(slowest_ms <= MAX_UNTOUCHED_MS);
}

async fn reports(shop: &Shop, finding: Finding) -> bool {
    String::from_utf8(shop.try_brew("status").await.stdout).unwrap().contains(finding.text)
}
