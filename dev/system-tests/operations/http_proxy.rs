//! payment-service must reach a local payment-gateway directly even if `http_proxy` is set. This matters behind a
//! company proxy, where Docker sets that variable in every container.

use crate::shop::{PAYMENTS, Shop};

#[tokio::test]
async fn payment_service_ignores_http_proxy_when_it_calls_a_local_payment_gateway() {
    let (mut shop, proxy) = (Shop::open().await, testkit::Proxy::start().await);
    let url = format!("http://{}", proxy.address);
    shop.start(PAYMENTS, &[("http_proxy", &url), ("HTTP_PROXY", &url), ("no_proxy", ""), ("NO_PROXY", "")])
        .await;
    shop.customers.place("latte", "tok_good").await;
    shop.assert_all_complete(1).await;
    assert_eq!(proxy.connections(), 0);
}
