//! Tests how a `Guard` checks claims and signatures, follows key rotation and validates its settings.
#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use auth::{Denied, Guard, Options};
use futures::FutureExt;
use serde_json::json;
use testkit::{Issuer, until};
use tokio::sync::watch;

async fn guard(issuer: &Issuer, changes: &[(&str, &str)]) -> Result<Guard, auth::Error> {
    let changes = changes.iter().map(|(name, value)| (format!("BREW__{name}"), (*value).to_owned()));
    let settings = issuer.settings().map(|(name, value)| (name.to_owned(), value));
    let Options { auth, tls } = Options::from_variables(settings.into_iter().chain(changes)).unwrap();
    Guard::new(&auth, &tls).await
}

async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn guard_grants_operator_rights_only_to_a_valid_token_with_the_operator_scope() {
    let issuer = Issuer::new("one");
    let valid = issuer.token(json!({}));
    let rsa_only = guard(&issuer, &[("AUTH__ALGORITHMS", "RS256")]).await.unwrap();
    assert!(rsa_only.identify(Some(&valid)).await.is_err());

    let guard = guard(&issuer, &[]).await.unwrap();
    assert_eq!(guard.identify(Some(&valid)).await.unwrap().subject(), "owner");
    let missing = ["iss", "aud", "exp", "sub"].map(|claim| json!({claim: null}));
    let wrong = [
        json!({"iss": "x"}),
        json!({"aud": "x"}),
        json!({"exp": 1}),
        json!({"sub": ""}),
        json!({"nbf": u32::MAX}),
        json!({"padding": "x".repeat(auth::MAX_TOKEN_BYTES)}),
    ];
    // Build an unsigned token. Its header is the Base64 encoding of {"alg":"none"}.
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", valid.split('.').nth(1).unwrap());
    let forged = [Issuer::new("one").token(json!({})), unsigned, String::new()];
    for token in missing.into_iter().chain(wrong).map(|claims| issuer.token(claims)).chain(forged) {
        assert!(matches!(guard.identify(Some(&token)).await, Err(Denied::BadToken(_))), "{token}");
    }
    for (claims, is_operator) in [
        (json!({"scope": "openid brew:operator"}), true),
        (json!({"scp": ["brew:operator"]}), true),
        (json!({"scope": "brew:operators"}), false),
    ] {
        let caller = guard.identify(Some(&issuer.token(claims))).await.unwrap();
        assert_eq!(caller.require_operator().is_ok(), is_operator);
    }
}

#[tokio::test]
async fn operator_claim_setting_replaces_the_scope_with_a_role() {
    let issuer = Issuer::new("one");
    for (claim, claims, is_operator) in [
        ("roles", json!({"roles": ["brew:operator"]}), true),
        ("roles", json!({"roles": "brew:operator"}), true),
        ("roles", json!({"roles": "not brew:operator"}), false),
        ("roles", json!({"scope": "brew:operator", "scp": ["brew:operator"]}), false),
        ("/realm_access/roles", json!({"realm_access": {"roles": ["brew:operator"]}}), true),
        ("/realm_access/roles", json!({"/realm_access/roles": ["brew:operator"]}), false),
        ("https://example.com/roles", json!({"https://example.com/roles": ["brew:operator"]}), true),
    ] {
        let guard = guard(&issuer, &[("AUTH__OPERATOR_CLAIM", claim)]).await.unwrap();
        let caller = guard.identify(Some(&issuer.token(claims.clone()))).await.unwrap();
        assert_eq!(caller.require_operator().is_ok(), is_operator, "{claim}: {claims}");
    }
}

#[tokio::test]
async fn audience_claim_setting_admits_cognito_access_tokens_of_one_client() {
    let issuer = Issuer::new("one");
    let guard = guard(&issuer, &[("AUTH__AUDIENCE_CLAIM", "client_id")]).await.unwrap();
    for (claims, is_valid) in [
        (json!({"aud": null, "client_id": "brew"}), true),
        (json!({"aud": null, "client_id": "other"}), false),
        // Cognito's ID tokens have `aud` instead.
        (json!({"aud": "brew"}), false),
    ] {
        assert_eq!(guard.identify(Some(&issuer.token(claims.clone()))).await.is_ok(), is_valid, "{claims}");
    }
}

/// A JWKS URL. It serves the latest value of the channel, and does not answer while that is `None`.
async fn key_server() -> (String, watch::Sender<Option<String>>) {
    let (published, current) = watch::channel(Some(String::new()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let keys = axum::Router::new().fallback(move || {
        let mut current = current.clone();
        async move { current.wait_for(Option::is_some).await.unwrap().clone().unwrap() }
    });
    tokio::spawn(axum::serve(listener, keys).into_future());
    (url, published)
}

fn key_set(issuer: &Issuer) -> Option<String> {
    Some(std::fs::read_to_string(issuer.file("jwks.json")).unwrap())
}

/// If a reload fails, the guard keeps using its current keys.
#[tokio::test]
async fn guard_reloads_the_signing_keys_after_a_key_rotation() {
    let ((old, new), (url, published)) = ((Issuer::new("old"), Issuer::new("new")), key_server().await);
    let guard = guard(&old, &[("AUTH__JWKS", &url)]).await.unwrap();
    let check = async |issuer: &Issuer| guard.identify(Some(&issuer.token(json!({})))).await.map(drop);

    assert_eq!((check(&old).await, guard.is_ready()), (Err(Denied::KeysUnavailable), false));
    published.send_replace(key_set(&old));
    until("the keys to load without a request", async || guard.is_ready().then_some(())).await;
    assert_eq!(check(&old).await, Ok(()));

    published.send_replace(key_set(&new));
    skip(2).await;
    assert_eq!(check(&new).await, Ok(()));
    assert_eq!(check(&old).await, Err(Denied::BadToken("is signed with an unknown key")));

    published.send_replace(Some(String::new()));
    skip(2).await;
    assert_eq!(check(&old).await, Err(Denied::KeysUnavailable));
    assert_eq!((check(&new).await, guard.is_ready()), (Ok(()), true));
}

#[tokio::test]
async fn token_with_a_known_key_does_not_wait_for_an_issuer_that_hangs() {
    let (issuer, (url, published)) = (Issuer::new("one"), key_server().await);
    published.send_replace(key_set(&issuer));
    let guard = guard(&issuer, &[("AUTH__JWKS", &url)]).await.unwrap();
    published.send_replace(None);
    for _ in 0..5 {
        skip(60).await;
        assert!(guard.identify(Some(&issuer.token(json!({})))).now_or_never().unwrap().is_ok());
    }
}

#[tokio::test]
async fn removed_key_stops_working_although_no_token_has_an_unknown_key() {
    let (issuer, (url, published)) = (Issuer::new("one"), key_server().await);
    published.send_replace(key_set(&issuer));
    let guard = guard(&issuer, &[("AUTH__JWKS", &url)]).await.unwrap();
    published.send_replace(key_set(&Issuer::new("other")));
    for _ in 0..32 {
        skip(2).await;
    }
    until("the key to be refused", async || guard.identify(Some(&issuer.token(json!({})))).await.err()).await;
}

#[tokio::test]
async fn guard_error_names_the_invalid_setting() {
    let (issuer, other) = (Issuer::new("one"), Issuer::new("other"));
    for (name, value) in [
        ("AUTH__JWKS", ""),
        ("AUTH__JWKS", "http://issuer.invalid"),
        ("AUTH__JWKS", &issuer.file("cert.pem")),
        ("AUTH__AUDIENCE", ""),
        ("AUTH__ALGORITHMS", "RS256,HS256"),
        ("TLS__CERT_FILE", ""),
        ("TLS__KEY_FILE", &other.file("key.pem")),
    ] {
        let error = guard(&issuer, &[(name, value)]).await.err().unwrap().to_string();
        assert!(error.contains(&name.to_lowercase().replace("__", ".")), "{error}");
    }
}
