//! Behind a company proxy, Docker sets `http_proxy` in every container.

use crate::shop::{PAYMENTS, Shop};

#[tokio::test]
async fn calls_to_the_payment_sandbox_bypass_the_proxy() {
    let (mut shop, proxy) = (Shop::open().await, testkit::Proxy::start().await);
    let url = format!("http://{}", proxy.address);
    shop.start(PAYMENTS, &[("http_proxy", &url), ("HTTP_PROXY", &url), ("no_proxy", ""), ("NO_PROXY", "")])
        .await;
    shop.customers.place("latte", "tok_good").await;
    shop.assert_all_complete(1).await;
    assert_eq!(proxy.connections(), 0);
}
