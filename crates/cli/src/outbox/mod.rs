//! `brewctl outbox`: the commands that inspect and manage outboxes.

mod alias;
mod control;
mod explain;
mod find;
mod hindrance;
mod list;
mod parked;
mod republish;
mod status;
mod timers;
mod verify;
mod wait;

use std::process::ExitCode;

use ::outbox::{
    Selection,
    internal::{shell_word, superseded_topics},
};
use clap::{Args, Subcommand};
use messaging::KafkaOptions;
use operations::{
    Database, Databases,
    internal::{Advisor, url_word},
};
use tokio_postgres::Client;

use crate::{
    force::Force,
    selector::{
        INBOX_URL, OUTBOX_URL, Selector, announce_change, require_among, with_added_services, with_inboxes,
    },
    selftest,
    target::Target,
};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show each outbox's number of pending rows, the age of its oldest pending row, its parked rows, and the share of
    /// recent rows that each replica published.
    Status {
        #[command(flatten)]
        selector: OutboxSelector,
        /// Count pending, published and discarded rows exactly. This scans the whole outbox table, so the time that it
        /// takes grows with the table's size.
        #[arg(long)]
        count: bool,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// List recent events, newest first. One run reads at most 100,000 rows of each outbox.
    List(list::Args),
    /// Print new events until Ctrl-C. With --json, each line is one event.
    Tail(list::Filter),
    /// List the rows that failed to publish: parked rows and rows waiting for a retry.
    Parked {
        #[command(flatten)]
        selector: OutboxSelector,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// Retry rows that failed to publish. The later events of an aggregate follow once its failed row is published.
    #[command(alias = "retry")]
    Redrive {
        #[command(flatten)]
        decision: parked::Decision,
        #[command(flatten)]
        force: Force,
        /// Send the rows to this topic instead of their own, for example after a misspelling.
        #[arg(long, value_name = "TOPIC", conflicts_with = "all")]
        to_topic: Option<String>,
    },
    /// Leave rows parked, but publish the later events of their aggregates.
    SkipHead(parked::Decision),
    /// Discard failed rows permanently and unblock their aggregates.
    #[command(alias = "skip")]
    Discard(parked::Decision),
    /// Send published rows again, selected by id, topic, aggregate or time. Consumers skip the events that they have
    /// already applied.
    Republish(republish::Args),
    /// Check that every published row is in Kafka with the same key and value. Publishers can keep running.
    ///
    /// Exit codes: 0 if all is well, 1 if an event is missing or a compacted key ends on an old event, 2 if the check
    /// failed or no row could be checked.
    Verify(verify::Args),
    /// Wait until every committed event has been applied, follow-ups included. Use this in tests.
    ///
    /// Exits with 1 and prints the cause if an event is stuck, or after --timeout. Timers that are not due are ignored.
    Wait(wait::Args),
    /// List the events that are scheduled for later, earliest first.
    Timers(timers::List),
    /// Cancel a scheduled event, so that it is never published. Needs --why.
    CancelTimer(timers::Cancel),
    /// Follow an event from its row through Kafka to each consumer.
    Find(find::Args),
    /// Show a row's state, what blocks it, and what to do about it.
    Explain {
        #[command(flatten)]
        selector: OutboxSelector,
        /// The row's id.
        outbox_id: i64,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// Pause publishing after the batches in flight have finished.
    ///
    /// New events stay in the outbox, and none is lost. In the shop, the paused time does not count towards
    /// `orders.answer_timeout_ms`, the time that an order waits for the inventory and payment services. Orders that are
    /// still pending after `orders.max_wait_ms` (one hour by default) are cancelled.
    Pause(control::Change),
    /// Resume publishing.
    Resume(control::Change),
    /// Accept that connector mode's slot may have missed events, which ends the alert.
    ///
    /// The publishers can keep running. A stopped stream continues with the events that the slot still has. A missing
    /// or lost slot is created again, and starts now. The missed events are not published, so insert them again. The
    /// login needs REPLICATION.
    AcceptGap(control::AcceptGap),
    /// Allow binary payloads and tombstones. Upgrade every publisher first.
    ///
    /// A publisher of the first release, or Debezium, would wrongly send a binary payload or a tombstone as JSON.
    EnableBinary(control::Change),
    /// Let publishers delete the rows that were already in the table when `migrate --adopt` ran, once they are older
    /// than `upkeep.retention_hours`.
    PruneAdopted(control::Change),
    /// Change the outbox's name. Two outboxes with exactly-once delivery must not share a name on one Kafka cluster.
    ///
    /// Before renaming, stop the publishers that use exactly-once delivery. Afterwards, run `brewctl topics --outbox
    /// NAME` to create the progress topic that they need under the new name. Existing rows keep the old name in their
    /// `outbox-source` header.
    Rename {
        /// Up to 63 lowercase letters, digits and hyphens, starting with a letter.
        name: String,
        #[command(flatten)]
        change: control::Change,
    },
    /// Show or set the publish mode.
    ///
    /// Publishers switch within seconds. No event is lost, and each aggregate's events stay in order.
    #[command(after_help = "Run `outbox-publisher setup-cdc` before the first switch to `cdc`.")]
    Mode {
        /// The new mode. Omit it to show the current mode.
        #[arg(value_enum)]
        mode: Option<control::ModeArg>,
        #[command(flatten)]
        change: control::Change,
    },
    /// Check that an outbox, and a program that writes to it, follow the rules for writers (docs/outbox/writers.md).
    ///
    /// Use a test database with no publisher running. To test a writer, the command adds a temporary trigger to the
    /// outbox and deletes the writer's rows afterwards.
    #[command(
        after_help = "Example: brewctl outbox selftest --url postgres://127.0.0.1/shop -- python3 my_writer.py"
    )]
    Selftest(selftest::Args),
}

/// Selects an outbox.
#[derive(Args)]
pub(crate) struct OutboxSelector {
    #[command(flatten)]
    databases: Selector,
    /// The outbox to use, by its name in `outbox status`, in the publisher's log or in the outbox-source header. In the
    /// shop, the default is order-service.
    #[arg(long)]
    of: Option<String>,
}

/// Selects outboxes, and the databases of their consumers.
#[derive(Args)]
pub(crate) struct PipelineSelector {
    #[command(flatten)]
    pub(crate) outboxes: OutboxSelector,
    /// URL of a consumer's database, if its inbox is not beside the outbox. Can be repeated.
    #[arg(long, env = INBOX_URL, hide_env_values = true)]
    inbox_url: Vec<String>,
}

impl PipelineSelector {
    pub(crate) fn target(&self) -> &Target {
        &self.outboxes.databases.target
    }

    pub(crate) async fn advisor(&self) -> Advisor {
        self.outboxes.databases.advisor().await
    }

    pub(crate) async fn all(&self) -> anyhow::Result<Databases> {
        with_inboxes(with_added_services(self.outboxes.all().await?)?, &self.inbox_url)
    }
}

impl OutboxSelector {
    /// Returns the options with which an advised command selects this outbox.
    fn option(&self) -> String {
        let mut options = self.databases.target.advisor().shared();
        let name = self.of.as_ref().or(self.databases.source.as_ref());
        options.extend(name.map(|name| format!(" --of {}", shell_word(name))));
        let database = self.url().and_then(|url| Database::at(&url).ok());
        options.extend(database.map(|database| format!(" --url {}", url_word(&database))));
        options.trim_start().to_owned()
    }

    /// Returns `brewctl outbox SUBCOMMAND` for this outbox.
    fn command(&self, subcommand: &str) -> String {
        format!("brewctl outbox {subcommand} {}", self.option()).trim_end().to_owned()
    }

    /// `--of` and `--config` select an outbox by its name, and take precedence over a URL.
    fn is_named(&self) -> bool {
        self.of.is_some() || self.databases.target.config.is_some()
    }

    fn url(&self) -> Option<String> {
        let url = self.databases.url.clone().or_else(|| std::env::var(OUTBOX_URL).ok());
        url.filter(|_| !self.is_named() && self.databases.source.is_none())
    }

    fn refuse_other_url(&self, selected: &[Database]) -> anyhow::Result<()> {
        let Some(url) = self.databases.url.as_ref().filter(|_| self.is_named()) else { return Ok(()) };
        let urls = Vec::from_iter(selected.iter().map(|database| database.url.as_str()));
        require_among(url, &urls, if self.of.is_some() { "--url and --of" } else { "--url and --config" })
    }

    async fn one(&self) -> anyhow::Result<Database> {
        let option = if self.url().is_some() { "?schema= in --url" } else { "--of" };
        let known = self.known().await?;
        let mut selected = known.select(self.of.as_deref(), option);
        if selected.is_err()
            && let (Some(name), Databases::Own(all)) = (&self.of, &known)
            && let Some(found) = alias::find(all, name, self.databases.target.uses_default_source()?).await
        {
            selected = Ok(found.clone());
        }

        let selected = selected?;
        self.refuse_other_url(std::slice::from_ref(&selected))?;
        Ok(selected)
    }

    /// Returns the outbox that `--of` selects. Without `--of`, returns the outboxes at `--url`. Without either option,
    /// returns every known outbox.
    pub(crate) async fn all(&self) -> anyhow::Result<Databases> {
        match self.of {
            Some(_) => Ok(Databases::Own(vec![self.one().await?])),
            None => self.known().await,
        }
    }

    async fn known(&self) -> anyhow::Result<Databases> {
        if self.databases.url.is_none() || !self.is_named() {
            return self.databases.databases(self.url()).await;
        }

        let known = self.databases.target.databases().await?;
        self.refuse_other_url(known.all())?;
        Ok(known)
    }

    /// Returns the outboxes that `brewctl outbox status` shows. Unlike [`Self::all`], it uses `BREW_OUTBOX_URL` only if
    /// no other outbox is known. The reason is that scripts written for Brew's first release expect `status` to ignore
    /// this variable.
    async fn all_for_status(&self) -> anyhow::Result<Databases> {
        if self.url().is_some()
            && self.databases.url.is_none()
            && let Ok(Some(known)) = self.databases.target.explicit_databases().await
        {
            return Ok(known);
        }
        self.all().await
    }

    async fn kafka(&self) -> anyhow::Result<KafkaOptions> {
        self.databases.target.kafka_for(&self.known().await?)
    }

    /// Returns why the selected rows must not be sent again.
    async fn objection(&self, client: &Client, selection: &Selection) -> anyhow::Result<Option<String>> {
        match superseded_topics(client, selection).await?.as_slice() {
            [] => Ok(None),
            topics => Ok(operations::internal::objection(&self.kafka().await?, topics).await),
        }
    }

    async fn open(&self) -> anyhow::Result<Client> {
        Ok(self.one().await?.open().await?)
    }

    async fn open_to_change(&self) -> anyhow::Result<Client> {
        let database = self.one().await?;
        announce_change(&database.url);
        Ok(database.open().await?)
    }
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    use ::outbox::Action;
    match command {
        Command::Status { selector, count, json } => status::run(&selector, count, json).await,
        Command::List(args) => list::run(args).await,
        Command::Tail(filter) => list::tail(filter).await,
        Command::Parked { selector, json } => parked::list(&selector, json).await,
        Command::Redrive { decision, force, to_topic: Some(topic) } => {
            parked::reroute(decision, &topic, force).await
        }
        Command::Redrive { decision, force, .. } => {
            parked::decide(Action::Redrive, decision, Some(force)).await
        }
        Command::SkipHead(decision) => parked::decide(Action::SkipHead, decision, None).await,
        Command::Discard(decision) => parked::decide(Action::Discard, decision, None).await,
        Command::Explain { selector, outbox_id, json } => explain::run(&selector, outbox_id, json).await,
        Command::Republish(args) => republish::run(args).await,
        Command::Verify(args) => verify::run(args).await,
        Command::Wait(args) => wait::run(args).await,
        Command::Timers(args) => timers::list(args).await,
        Command::CancelTimer(args) => timers::cancel(args).await,
        Command::Find(args) => find::run(args).await,
        Command::Pause(change) => control::pause(true, &change).await,
        Command::Resume(change) => control::pause(false, &change).await,
        Command::AcceptGap(args) => control::accept_gap(&args).await,
        Command::EnableBinary(change) => control::enable_binary(&change).await,
        Command::PruneAdopted(change) => control::prune_adopted(&change).await,
        Command::Rename { name, change } => control::rename(&name, &change).await,
        Command::Mode { mode, change } => control::mode(mode, &change).await,
        Command::Selftest(args) => selftest::run(&args).await,
    }
}
