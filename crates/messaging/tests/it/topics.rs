//! The errors for a topic that the broker refuses to create.

use std::time::Duration;

use messaging::admin::{self, TopicSpec, validate_creation};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn creation_and_validation_return_the_brokers_code_and_reason() {
    let kafka = testkit::kafka();
    let spec = TopicSpec {
        name: "too-many-replicas".to_owned(),
        partitions: 1,
        replication: 99,
        min_in_sync: 1,
        retention_ms: -1,
        extra_bytes: 0,
        compacted: false,
    };

    let reason = validate_creation(&kafka, &spec, TIMEOUT).await.unwrap_err().to_string();
    let error = admin::create(&kafka, &[spec], TIMEOUT).await.unwrap_err().to_string();

    assert!(reason.contains("replication factor of 99"), "{reason}");
    assert!(
        error.contains("replication factor of 99") && error.contains("InvalidReplicationFactor"),
        "{error}"
    );
}
