//! A missing topic is created whenever Debezium would have created it.

use std::time::Duration;

use messaging::{
    EmbeddedBroker, KafkaOptions,
    admin::{self, is_compacted},
};

use crate::captured::Captured;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The embedded broker creates topics automatically, unlike the shared one.
#[tokio::test]
async fn broker_creates_a_missing_topic_for_an_event_but_not_for_a_lookup() {
    let broker = EmbeddedBroker::start(&[("other".to_owned(), 1)]).unwrap();
    let mut fixture = Captured::new("").await;
    fixture.kafka = KafkaOptions::new(broker.brokers());
    assert!(admin::offsets(&fixture.kafka, &fixture.topic, TIMEOUT).await.is_err());
    assert!(!admin::topics(&fixture.kafka, TIMEOUT).await.unwrap().contains_key(&fixture.topic));

    fixture.insert(1, &["a"]).await;
    let _publisher = fixture.publisher(&[]);
    fixture.until_true("exists (select from brew.outbox where published_at is not null)").await;
}

#[tokio::test]
async fn missing_topics_get_the_settings_of_their_groups_even_if_another_is_refused() {
    let fixture = Captured::new("").await;
    fixture.configure(
        "topic.creation.default.partitions=2
         topic.creation.default.replication.factor=1
         topic.creation.default.cleanup.policy=compact
         topic.creation.groups=refused, wide, plain
         topic.creation.refused.include=TOPIC.a
         topic.creation.refused.replication.factor=9
         topic.creation.wide.include=other, TOPIC.[bc]
         topic.creation.wide.exclude=TOPIC.c
         topic.creation.wide.partitions=3
         topic.creation.plain.include=TOPIC.[bc]",
    );
    let insert = "insert into outbox
        select gen_random_uuid(), 'TOPIC.' || key, key, '', '1' from unnest(array['a', 'b', 'c', 'cc']) key";
    fixture.execute(insert).await;
    let _publisher = fixture.publisher(&[]);
    fixture.until_true("(select count(published_at) from brew.outbox) = 3").await;

    let topics = admin::topics(&fixture.kafka, TIMEOUT).await.unwrap();
    assert!(!topics.contains_key(&format!("{}.a", fixture.topic)));
    for (suffix, partitions, compacted) in [("b", 3, false), ("c", 2, false), ("cc", 2, true)] {
        let topic = format!("{}.{suffix}", fixture.topic);
        assert_eq!(topics[&topic], partitions, "{topic}");
        assert_eq!(is_compacted(&fixture.kafka, &topic, TIMEOUT).await.unwrap(), compacted, "{topic}");
    }
}

#[tokio::test]
async fn invalid_topic_creation_option_is_refused_only_before_the_takeover() {
    let fixture = Captured::new("").await;
    for (option, value) in [("default.partitions", "0"), ("g.replication.factor", "two"), ("g.include", "(")]
    {
        fixture.configure(&format!("topic.creation.groups=g\ntopic.creation.{option}={value}"));
        let error = fixture.command("--exit-when-drained").await.unwrap_err();
        assert!(error.contains(&format!("`topic.creation.{option}` must")), "{error}");
    }

    fixture.configure("");
    fixture.command("--exit-when-drained").await.unwrap();

    fixture.configure("topic.creation.default.partitions=0");
    fixture.execute("insert into outbox values (default, 'TOPIC.new', 'a', '', '1')").await;
    let _publisher = fixture.publisher(&[]);
    fixture.until_true("exists (select from brew.outbox where published_at is not null)").await;
}
