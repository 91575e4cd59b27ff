//! Starts and kills the consumer under test.

use std::{
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::Context;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::process::{Child, Command};

/// How long each step may take. After the program is killed, its Kafka consumer group rebalances only after the session
/// timeout, which is 45 seconds by default.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The consumer under test. It runs in its own process group, so that SIGKILL also reaches the child of a wrapper such
/// as `npx`. Dropping the `Program` kills the whole group.
pub(super) struct Program {
    command: Command,
    running: Option<(Child, Pid)>,
    /// Whether the program is started again when it is found to have exited.
    pub(super) is_supervised: bool,
}

impl Program {
    pub(super) fn new(words: &[String], variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new(words.first().map_or("", String::as_str));
        command.args(words.iter().skip(1)).envs(variables.iter().copied()).process_group(0);
        // Send the program's output to standard error, so that it does not mix with the self-test's report.
        command.stdin(Stdio::null()).stdout(std::io::stderr());
        Self { command, running: None, is_supervised: false }
    }

    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        // Without a command, the self-test uses a handler that is already running.
        if self.command.as_std().get_program().is_empty() {
            return Ok(());
        }
        let child = self.command.spawn().context("failed to start the consumer")?;
        let group = Pid::from_raw(child.id().context("the consumer has no process id")?.try_into()?);
        self.running = Some((child, group));
        Ok(())
    }

    pub(super) fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let status = self.running.as_mut().map_or(Ok(None), |(child, _)| child.try_wait())?;
        if status.is_none() || !self.is_supervised {
            return Ok(status);
        }

        self.signal_kill();
        self.start().map(|()| None)
    }

    pub(super) async fn kill(&mut self) -> std::io::Result<()> {
        let Some(mut child) = self.signal_kill() else { return Ok(()) };
        child.wait().await.map(drop)
    }

    fn signal_kill(&mut self) -> Option<Child> {
        let (child, group) = self.running.take()?;
        // This fails only if every process of the group has exited already.
        let _gone = killpg(group, Signal::SIGKILL);
        Some(child)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.signal_kill();
    }
}
