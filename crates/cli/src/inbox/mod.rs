//! `brewctl inbox`: the commands for the operators and authors of consumers.

mod advice;
mod change;
mod rename;
mod replay;
mod selector;
mod status;
mod verify;
mod watch;

use std::process::ExitCode;

use operations::{actions::Action, consumers::Control};

use crate::{selection::Target, selftest::consumer};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Show each consumer's members, lag, waiting events, missing events and gaps, and offer the repairs.
    #[command(aliases = ["list", "parked"])]
    Status(status::Args),
    /// Register a consumer that has its own Kafka client, so that the console finds the events that it skips.
    ///
    /// Run it only after every member of the group uses the inbox. The check starts at the group's committed offsets.
    /// Running it again replaces the options, and moves no cursor.
    Watch(watch::Args),
    /// Stop checking a consumer for skipped events.
    Unwatch(change::Change),
    /// Try failed events again now. The later events of their keys follow once they are applied.
    #[command(alias = "retry")]
    Redrive(change::Decision),
    /// Give up on failed or missing events permanently. The later events of their keys go ahead without them.
    #[command(alias = "skip")]
    Discard(change::Decision),
    /// Stop a receiver's deliveries. New events stay in Kafka.
    Pause(change::Change),
    /// Continue a paused receiver's deliveries.
    Resume(change::Change),
    /// Make one consumer apply old events again, in order, from a given time to the present.
    ///
    /// Stop the consumer first, or pause a receiver. Afterwards, undo the old effects, and start or resume it. No other
    /// consumer sees the replay. If the command is interrupted, run it again.
    #[command(
        after_help = "Example: brewctl inbox replay --of loyalty --since 2026-03-01T00:00:00Z --dry-run"
    )]
    Replay(replay::Args),
    /// Accept that records were lost unread, or could not be checked, so that the gap is no longer reported.
    AcceptGap(change::Change),
    /// Remove a consumer's registration and stored offsets, and keep its ids.
    ///
    /// Refuses while the group has members, or while events are waiting.
    Retire {
        /// Retire only this topic of a receiver or a Rust consumer, which can keep running without it.
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        change: change::Change,
    },
    /// Give a stopped consumer another name, with its ids, its offsets and its watch.
    ///
    /// A group with the consumer's name gets the new name too. Refuses while the group has members, unless it is a
    /// paused receiver, or while an event is waiting or dead-lettered. The same command finishes a killed run. Take a
    /// new backup afterwards.
    Rename(rename::Args),
    /// Test that a consumer, in any language, applies each event exactly once.
    ///
    /// Starts the command, and sends it duplicates, equal outbox ids from two outboxes and an unreadable record. Then
    /// locks --table, kills the command while it waits for the lock, and starts it again. Last, it fails the command's
    /// transactions for ten seconds. Use a scratch database.
    #[command(after_help = "Example: brewctl inbox selftest --table ratings_seen \
        --count 'select count(*) from ratings_seen where id = $1' -- python3 consume.py")]
    Selftest {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: consumer::Args,
    },
    /// Find the events that a consumer group has passed, but that its inbox lacks.
    ///
    /// Exits with 1 if any are missing or cannot be judged, or if there is a gap. With --rewind, the group reads the
    /// missing ones again.
    Verify(verify::Args),
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status(args) => status::run(args).await,
        Command::Watch(args) => watch::run(args).await,
        Command::Unwatch(args) => change::control(args, Control::Unwatch).await,
        Command::Redrive(decision) => change::decide(decision, Action::Redrive).await,
        Command::Discard(decision) => change::decide(decision, Action::Discard).await,
        Command::Pause(args) => change::control(args, Control::Pause).await,
        Command::Resume(args) => change::control(args, Control::Resume).await,
        Command::Replay(args) => replay::run(args).await,
        Command::AcceptGap(args) => change::control(args, Control::AcceptGap).await,
        Command::Retire { topic: None, change } => change::control(change, Control::Retire).await,
        Command::Retire { topic: Some(topic), change } => change::retire_one_topic(change, &topic).await,
        Command::Rename(args) => rename::run(args).await,
        Command::Selftest { target, args } => consumer::run(&args, &target).await,
        Command::Verify(args) => verify::run(args).await,
    }
}
