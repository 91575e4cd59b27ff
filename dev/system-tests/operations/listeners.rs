//! Tests the gRPC and HTTP listeners with renewed certificates, an unreachable token issuer, large tokens and a greedy
//! customer.

use serde_json::json;
use testkit::{Issuer, free_address, http_get, until};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tonic::Code;

use crate::{
    access::{call, connect},
    shop::{ORDERS, Shop},
};

fn borrowed<'s>(settings: &'s [(&'static str, String)]) -> Vec<(&'static str, &'s str)> {
    settings.iter().map(|(name, value)| (*name, value.as_str())).collect()
}

async fn until_page_has(admin: &str, path: &str, text: &str) {
    until(text, async || http_get(admin, path).await.filter(|page| page.contains(text))).await;
}

#[tokio::test]
async fn grpc_server_serves_a_renewed_certificate_once_its_key_matches() {
    let (mut shop, old, new) = (Shop::open().await, Issuer::new("old"), Issuer::new("new"));
    let (settings, admin) = (old.settings(), free_address());
    shop.start(ORDERS, &[borrowed(&settings), vec![("BREW__ADMIN__ADDRESS", &admin)]].concat()).await;
    let [old_ca, new_ca] = [&old, &new].map(|issuer| std::fs::read(issuer.file("cert.pem")).unwrap());
    let failing = |value| format!("brew_credential_refresh_failing{{credential=\"tls.cert_file\"}} {value}");
    // rcgen's certificates expire at the start of the year 4096.
    until_page_has(&admin, "/metrics", "brew_tls_certificate_expiry_timestamp_seconds 67090118400").await;

    std::fs::copy(new.file("cert.pem"), old.file("cert.pem")).unwrap();
    until_page_has(&admin, "/metrics", &failing(1)).await;
    connect(&shop.addresses[ORDERS], &old_ca).await;

    std::fs::copy(new.file("key.pem"), old.file("key.pem")).unwrap();
    let channel = connect(&shop.addresses[ORDERS], &new_ca).await;
    assert_eq!(call(&channel, "ListOrders", "", Some(&old.token(json!({})))).await, Code::Ok);
    until_page_has(&admin, "/metrics", &failing(0)).await;
}

#[tokio::test]
async fn console_exports_the_expiry_of_its_certificate() {
    let (shop, issuer) = (Shop::open().await, Issuer::new("key"));
    let settings = issuer.settings();
    let (_console, address) = shop.console(&["--development"], &borrowed(&settings)[3..]).await;
    let ca = reqwest::Certificate::from_pem(&std::fs::read(issuer.file("cert.pem")).unwrap());
    let client = reqwest::Client::builder().no_proxy().tls_certs_only(ca).build().unwrap();

    let page = until("the console's metrics", async || {
        let response = client.get(format!("https://{address}/metrics")).send().await.ok()?;
        response.error_for_status().ok()?.text().await.ok()
    })
    .await;
    assert!(page.contains("brew_tls_certificate_expiry_timestamp_seconds 67090118400"), "{page}");
}

#[tokio::test]
async fn service_and_console_are_not_ready_until_they_have_the_signing_keys() {
    let (mut shop, issuer) = (Shop::open().await, Issuer::new("key"));
    let (jwks, admin, settings) = (free_address(), free_address(), issuer.settings());
    let url = format!("http://{jwks}");
    let settings = [&borrowed(&settings)[1..3], &[("BREW__AUTH__JWKS", &url)]].concat();
    shop.start(ORDERS, &[&settings[..], &[("BREW__ADMIN__ADDRESS", &admin)]].concat()).await;
    let (_console, console) = shop.console(&[], &settings).await;
    until_page_has(&admin, "/readyz", "signing keys (auth.jwks): unavailable").await;
    until_page_has(&console, "/readyz", "503 Service Unavailable").await;

    let keys = std::fs::read_to_string(issuer.file("jwks.json")).unwrap();
    let serve_keys = axum::Router::new().fallback(move || std::future::ready(keys.clone()));
    tokio::spawn(axum::serve(tokio::net::TcpListener::bind(jwks).await.unwrap(), serve_keys).into_future());
    for address in [admin, console] {
        until_page_has(&address, "/readyz", "200 OK").await;
    }
}

/// Microsoft Entra ID lists up to 200 groups in a token.
#[tokio::test]
async fn token_with_200_groups_works_in_grpc_and_in_the_consoles_cookies() {
    let (mut shop, issuer) = (Shop::open().await, Issuer::new("key"));
    let groups: Vec<String> = (0..200).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    let token = issuer.token(json!({"groups": groups, "other_claims": "x".repeat(3000)}));
    let settings = issuer.settings();
    let role = [("BREW__AUTH__OPERATOR_CLAIM", "groups"), ("BREW__AUTH__OPERATOR_SCOPE", &groups[199])];
    shop.start(ORDERS, &borrowed(&settings)).await;
    let channel = connect(&shop.addresses[ORDERS], &std::fs::read(issuer.file("cert.pem")).unwrap()).await;
    assert_eq!(call(&channel, "ListOrders", "", Some(&token)).await, Code::Ok);

    let (_console, address) = shop.console(&[], &[&borrowed(&settings)[..3], &role].concat()).await;
    let client =
        reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let form = client.post(format!("http://{address}/login")).body(format!("token={token}"));
    let signed_in = form.header("content-type", "application/x-www-form-urlencoded").send().await.unwrap();
    let cookies = signed_in.headers().get_all("set-cookie").iter().map(|cookie| cookie.to_str().unwrap());
    let cookies: Vec<&str> = cookies.filter(|cookie| !cookie.contains("Max-Age=0")).collect();
    assert!(cookies.iter().all(|cookie| cookie.len() <= 4096), "a browser would discard a cookie");
    let sent: Vec<&str> = cookies.iter().map(|cookie| cookie.split(';').next().unwrap()).collect();
    let page = client.get(format!("http://{address}/audit")).header("cookie", sent.join("; "));
    assert_eq!(page.send().await.unwrap().status(), 200);
}

#[tokio::test]
async fn customers_who_hold_uploads_open_do_not_lock_others_out_of_the_http_api() {
    let (shop, issuer) = (Shop::open().await, Issuer::new("key"));
    shop.customers.place("latte", "tok_good").await;
    let settings = issuer.settings();
    let (_console, address) = shop.console(&[], &borrowed(&settings)[..3]).await;
    let token_of = |customer: &str| issuer.token(json!({"sub": customer}));
    let client = reqwest::Client::builder().no_proxy().build().unwrap();

    let _greedy = fill_quota_with_uploads(&address, &token_of("greedy")).await;
    let _accomplice = fill_quota_with_uploads(&address, &token_of("accomplice")).await;

    let request = client.get(format!("http://{address}/api/v1/orders")).bearer_auth(token_of("other"));
    assert_eq!(request.send().await.unwrap().status(), 200);
}

/// Starts one upload more than a customer may have. Whichever is refused, it proves that the others fill the quota.
async fn fill_quota_with_uploads(address: &str, token: &str) -> Vec<TcpStream> {
    const REQUESTS_PER_CUSTOMER: usize = 16;
    let head = format!(
        "POST /api/v1/orders HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
         Idempotency-Key: a-key-that-is-long-enough\r\nContent-Type: application/json\r\n\
         Content-Length: 100\r\n\r\n{{"
    );
    let mut uploads = Vec::new();
    for _ in 0..=REQUESTS_PER_CUSTOMER {
        let mut upload = TcpStream::connect(address).await.unwrap();
        upload.write_all(head.as_bytes()).await.unwrap();
        uploads.push(upload);
    }

    let answers =
        uploads.iter_mut().map(|upload| Box::pin(async { BufReader::new(upload).lines().next_line().await }));
    let (first, ..) = futures::future::select_all(answers).await;
    assert_eq!(first.unwrap().unwrap(), "HTTP/1.1 429 Too Many Requests");
    uploads
}
