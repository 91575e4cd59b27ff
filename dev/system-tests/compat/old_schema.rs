//! A program that needs a newer schema must stay unready, consume nothing and name `migrate`. After `migrate`, the same
//! process must begin to work. The tests of each fixture check that with a [`Program`].

use std::time::Duration;

use brew_outbox::{
    Consumer, Failure, Message,
    consumer::each,
    sea_orm::{ConnectionTrait, DatabaseTransaction},
};
use events::header;
use futures::future::join_all;
use messaging::{Headers, Record};
use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::{Service, free_address, http_get, until};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::{Brew, binary, fixture};

/// How long a program is observed on an old schema. Each program repeats its check within this time.
const OBSERVATION: Duration = Duration::from_secs(3);

/// A running service, with the address of its admin port.
pub(crate) struct Program {
    name: &'static str,
    admin: String,
    process: Service,
}

impl Program {
    pub(crate) fn start(name: &'static str, arguments: &[&str], settings: &[(&str, &str)]) -> Self {
        let admin = free_address();
        let settings = [settings, &[("BREW__ADMIN__ADDRESS", &admin), ("RUST_LOG", "warn")]].concat();
        let process = Service::start(&binary(name), arguments, &settings);
        Self { name, admin, process }
    }

    /// Starts a publisher on the outbox of `brew`. Pruning is off, because the fixtures' rows are old.
    pub(crate) fn publisher(brew: &Brew) -> Self {
        let mut settings = Vec::from_iter(brew.env.iter().map(|(name, value)| (*name, value.as_str())));
        settings.push(("BREW__UPKEEP__RETENTION_HOURS", "0"));
        Self::start("outbox-publisher", &[], &settings)
    }

    /// Waits until `/readyz` names `migrate`, and asserts that the program then stays unready.
    pub(crate) async fn assert_waits_for_migrate(&self) {
        let readiness = async || http_get(&self.admin, "/readyz").await;
        until(&format!("{} names migrate", self.name), async || {
            readiness().await.filter(|response| response.contains("migrate"))
        })
        .await;

        let end = Instant::now() + OBSERVATION;
        until("the end of the observation", async || {
            let response = readiness().await.unwrap_or_else(|| panic!("{} has exited", self.name));
            assert!(response.starts_with("HTTP/1.1 503"), "{}: {response}", self.name);
            (Instant::now() >= end).then_some(())
        })
        .await;
    }

    /// Suspends the process, so that a test can inspect the migrated data before the program changes it.
    pub(crate) fn freeze(&self) {
        self.process.signal(Signal::SIGSTOP);
    }

    pub(crate) fn thaw(&self) {
        self.process.signal(Signal::SIGCONT);
    }

    pub(crate) async fn until_ready(&self) {
        until(&format!("{} is ready", self.name), async || {
            http_get(&self.admin, "/readyz").await.filter(|response| response.starts_with("HTTP/1.1 200"))
        })
        .await;
    }

    pub(crate) async fn stop(self) {
        self.process.signal(Signal::SIGTERM);
        assert!(self.process.ended().await.success(), "{}", self.name);
    }
}

/// Asserts that `brewctl status` has a finding of `kind` that names `migrate`.
pub(crate) async fn assert_status_names_migrate(brew: &Brew, kind: &str) {
    let status = brew.json("status").await;
    let names_migrate = |finding: &Value| finding["kind"] == kind && finding.to_string().contains("migrate");
    assert!(status["findings"].as_array().unwrap().iter().any(names_migrate), "{status:#}");
}

/// The fixture that has the inbox of a release.
enum Inbox {
    /// The dump of inventory-service, which applies its own migrations.
    Shop(&'static str),
    Receiver(&'static str),
    Watch(&'static str),
}

#[tokio::test]
async fn library_consumer_waits_for_migrate_on_the_inbox_of_every_release() {
    let inboxes = [
        Inbox::Shop("f8d4d0e"),
        Inbox::Shop("b08a9ce"),
        Inbox::Shop("e03927b"),
        Inbox::Receiver("44ceb01"),
        Inbox::Receiver("12246d98"),
        Inbox::Receiver("86b806f5"),
        Inbox::Watch("dfed7da6"),
        Inbox::Receiver("1fbac7d6"),
    ];
    join_all(inboxes.map(consume_after_migrate)).await;
}

async fn consume_after_migrate(inbox: Inbox) {
    let (release, dump) = match inbox {
        Inbox::Shop(release) => (release, "databases/inventory_service.sql"),
        Inbox::Receiver(release) => (release, "receiver/inbox.sql"),
        Inbox::Watch(release) => (release, "watch/inbox.sql"),
    };
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(release, dump)).await;
    database.execute("create table applied ()").await;
    let applied = async || database.number("select count(*) from applied").await;

    let kafka = testkit::kafka();
    let name = &*database.name().to_owned().leak();
    let topic = testkit::topic(&kafka, Some(name)).await;
    let headers = Headers::default().with(header::EVENT_ID, "first");
    testkit::send(&kafka, vec![Record::new(&topic, b"cup-1", b"{}", headers)]).await;
    let pool = database.pool().await;
    let consumer = || Consumer::new(name, &pool, &kafka, &[&topic]).event_id_header(header::EVENT_ID);

    let refusal = consumer().drain(each(apply)).await.unwrap_err();
    assert!(refusal.to_string().contains("migrate"), "{release}: {refusal}");

    let shutdown = CancellationToken::new();
    let mut running = Box::pin(consumer().run(each(apply), shutdown.clone()));
    assert!(timeout(OBSERVATION, &mut running).await.is_err(), "{release}: the consumer has ended");
    assert_eq!(applied().await, 0, "{release}");

    let upgrade = async {
        migrate(&inbox, &database.url).await;
        until(&format!("the event on {release}"), async || (applied().await == 1).then_some(())).await;
        shutdown.cancel();
    };
    let (ended, ()) = tokio::join!(running, upgrade);
    ended.unwrap();
}

async fn migrate(inbox: &Inbox, url: &str) {
    let mut brew = Brew::new();
    brew.env.insert("DATABASE_URL", url.to_owned());
    if let Inbox::Shop(_) = inbox {
        brew.env.insert("BREW__DATABASE__URL", url.to_owned());
        brew.run_program("inventory-service", "migrate").await;
    } else {
        brew.run("migrate --inbox --no-outbox").await;
    }
}

async fn apply(tx: &DatabaseTransaction, _: Message<'_, Value>) -> Result<(), Failure> {
    tx.execute_unprepared("insert into applied default values").await?;
    Ok(())
}
