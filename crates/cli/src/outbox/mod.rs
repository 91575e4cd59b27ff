//! `brewctl outbox`: the commands that inspect and manage outboxes.

mod conflicts;
mod control;
mod explain;
mod find;
mod hindrance;
mod list;
mod move_cluster;
mod names;
mod parked;
mod repartition;
mod republish;
pub(crate) mod selector;
mod status;
mod timers;
mod verify;
mod wait;

use std::process::ExitCode;

use clap::Subcommand;
use outbox::admin::Action;

use crate::{force::Force, selftest};
use selector::OutboxSelector;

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
    /// Send published rows again, selected by id, topic, aggregate or time. Consumers skip the events whose ids they
    /// still have, so rows that are over 14 days old need --even-if-pruned.
    Republish(republish::Args),
    /// Check that every published row is in Kafka with the same key and value. Publishers can keep running.
    ///
    /// Exit codes: 0 if all is well, 1 if an event is missing or a compacted key ends on an old event, 2 if the check
    /// failed or no row could be checked. Inversions, and ids with several payloads, are only reported.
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
    /// Make the selected outboxes accept another Kafka cluster: the one in KAFKA_BROKERS or --config. Needs --why.
    ///
    /// Publishers send only to the cluster that their outbox has stored. The old cluster need not be reachable, and no
    /// record is copied from it. docs/operations/move-kafka.md has the whole procedure.
    Move(move_cluster::Args),
    /// Give a topic more partitions, and keep each key's order. Writers, publishers and consumers keep running.
    ///
    /// Covers every selected outbox that writes to the topic, and pauses them briefly. It also adopts partitions that
    /// somebody else has added, finishes an interrupted run, and repairs a count that a restore has undone.
    Repartition(repartition::Args),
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

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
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
        Command::Move(args) => move_cluster::run(args).await,
        Command::Repartition(args) => repartition::run(args).await,
        Command::Mode { mode, change } => control::mode(mode, &change).await,
        Command::Selftest(args) => selftest::run(&args).await,
    }
}
