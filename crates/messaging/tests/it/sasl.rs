//! Connecting to a broker that requires SASL authentication.

use std::time::Duration;

use messaging::{Error, KafkaOptions, admin};

/// Also checks that the password appears neither in an error message nor in the `Debug` output of the settings.
#[tokio::test]
async fn kafka_client_connects_to_a_sasl_listener_only_with_valid_credentials() {
    let broker = testkit::Broker::start().await;
    let (_second, guarded) = broker.guarded().await;
    let anonymous = KafkaOptions::new(guarded);
    let login = |password: &str| {
        let settings = [
            ("security_protocol", "SASL_PLAINTEXT"),
            ("sasl_mechanism", "PLAIN"),
            ("sasl_username", "ada"),
            ("sasl_password", password),
        ];
        let client = settings.map(|(name, value)| (name.to_owned(), value.into())).into();
        KafkaOptions { client, ..anonymous.clone() }
    };
    let found = admin::topics(&login("lovelace"), Duration::from_secs(20)).await;
    assert!(found.is_ok(), "{found:?}");
    let found = admin::topics(&anonymous, Duration::from_secs(2)).await;
    assert!(matches!(found, Err(Error::BrokerAway(_))), "{found:?}");
    let (wrong, timeout) = (login("byron"), Duration::from_secs(5));
    let (listed, producer) = tokio::join!(
        admin::topics(&wrong, timeout),
        messaging::producer::Producer::connect(&wrong, "test", timeout)
    );
    for error in [listed.err().unwrap(), producer.err().unwrap()] {
        assert!(error.to_string().contains("SASL authentication failed"), "{error}");
    }
    assert!(!format!("{:?}", login("lovelace")).contains("lovelace"));

    // A client that is already running follows its password file.
    let (folder, mut rotating) = (tempfile::tempdir().unwrap(), login("outdated"));
    let file = folder.path().join("password");
    std::fs::write(&file, "byron").unwrap();
    rotating.client.insert("sasl_password_file".to_owned(), file.to_str().unwrap().into());
    let (group, topics) =
        (messaging::group::Group::new(&rotating, "readers").unwrap(), ["missing".to_owned()]);
    assert!(group.ends(&topics).await.is_err());
    std::fs::write(&file, "lovelace").unwrap();
    testkit::until("the new password to be used", async || group.ends(&topics).await.ok()).await;

    let client = [("sasl_pasword".to_owned(), "lovelace".into())].into();
    let misspelt = admin::topics(&KafkaOptions { client, ..anonymous }, Duration::from_secs(2)).await;
    let message = telemetry::chain(&misspelt.unwrap_err());
    assert!(message.contains("sasl.pasword") && !message.contains("lovelace"), "{message}");
}
