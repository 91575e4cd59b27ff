//! Tests how a `Guard` checks claims and signatures, follows key rotation and validates its settings.
#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use auth::{Denied, Guard, Options};
use serde_json::json;
use testkit::Issuer;

async fn guard(issuer: &Issuer, changes: &[(&str, &str)]) -> Result<Guard, auth::Error> {
    let changes = changes.iter().map(|(name, value)| (format!("BREW__{name}"), (*value).to_owned()));
    let settings = issuer.settings().map(|(name, value)| (name.to_owned(), value));
    Guard::new(&Options::from_variables(settings.into_iter().chain(changes)).unwrap()).await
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
        json!({"padding": "x".repeat(9000)}),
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

/// If a reload fails, the guard keeps using its current keys.
#[tokio::test]
async fn guard_reloads_the_signing_keys_after_a_key_rotation() {
    let (old, new) = (Issuer::new("old"), Issuer::new("new"));
    let (published, current) = tokio::sync::watch::channel(String::new());
    let publish =
        |issuer: &Issuer| published.send_replace(std::fs::read_to_string(issuer.file("jwks.json")).unwrap());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let keys = axum::Router::new().fallback(move || std::future::ready(current.borrow().clone()));
    tokio::spawn(axum::serve(listener, keys).into_future());
    let guard = guard(&old, &[("AUTH__JWKS", &url)]).await.unwrap();
    let check = async |issuer: &Issuer| guard.identify(Some(&issuer.token(json!({})))).await.map(drop);

    assert_eq!(check(&old).await, Err(Denied::KeysUnavailable));
    publish(&old);
    skip(2).await;
    assert_eq!(check(&old).await, Ok(()));
    publish(&new);
    skip(60).await;
    assert_eq!(check(&old).await, Err(Denied::BadToken("is signed with an unknown key")));
    published.send_replace(String::new());
    skip(60).await;
    assert_eq!(check(&new).await, Ok(()));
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
