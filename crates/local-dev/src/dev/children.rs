//! Supervises the programs of `brewctl dev`.
//!
//! Each child leads its own process group. Stopping the group also stops what the child has started, such as the
//! server behind `npm start`.

use std::{
    path::PathBuf,
    process::{ExitCode, Stdio},
    time::Duration,
};

use anyhow::{Context, bail};
use futures::future::select_all;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use telemetry::output::note;
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

use super::workspace::Workspace;
use crate::local::Process;

pub(super) const APPLICATION: &str = "the application";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Children {
    running: Vec<Running>,
    /// Lists the children, so that the next run can stop them if this one is killed.
    file: PathBuf,
}

struct Running {
    name: &'static str,
    child: Child,
    group: Pid,
    /// `None` if the child exited at once.
    process: Option<Process>,
}

impl Children {
    pub(super) async fn replacing_leftovers(workspace: &Workspace) -> anyhow::Result<Self> {
        let file = workspace.children_file.clone();
        let listed = std::fs::read(&file).unwrap_or_default();
        let leftovers: Vec<Process> = serde_json::from_slice(&listed).unwrap_or_default();

        for process in leftovers.iter().filter(|process| process.alive()) {
            stop_group(Pid::from_raw(process.pid), || {}).await;
        }
        Ok(Self { running: Vec::new(), file })
    }

    pub(super) fn start(&mut self, name: &'static str, mut command: Command) -> anyhow::Result<()> {
        // Outside the terminal's foreground group, reading the terminal would suspend the child.
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        let child =
            child.with_context(|| format!("failed to start {}", command.as_std().get_program().display()))?;
        let pid = i32::try_from(child.id().context("a new process has no id")?)?;
        self.running.push(Running {
            name,
            child,
            group: Pid::from_raw(pid),
            process: Process::find(pid).ok(),
        });

        let processes: Vec<&Process> = self.running.iter().filter_map(|one| one.process.as_ref()).collect();
        Ok(std::fs::write(&self.file, serde_json::to_vec(&processes)?)?)
    }

    /// Returns the application's exit code, or an error if one of Brew's programs exits first.
    pub(super) async fn first_exit(&mut self) -> anyhow::Result<ExitCode> {
        let (status, index, others) =
            select_all(self.running.iter_mut().map(|one| Box::pin(one.child.wait()))).await;
        drop(others);
        let status = status?;
        let name = self.running[index].name;
        if name != APPLICATION {
            bail!("{name} ended with {status}");
        }

        note(format_args!("{name} ended with {status}"));
        Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
    }

    /// The application started last and stops last, so that it still answers the receivers' requests in flight.
    pub(super) async fn stop(mut self) {
        for Running { child, group, .. } in &mut self.running {
            stop_group(*group, || drop(child.try_wait())).await;
        }
    }
}

/// A group exists until its last member is reaped, which `reap` does for a child of this process.
async fn stop_group(group: Pid, mut reap: impl FnMut()) {
    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut exists = killpg(group, Signal::SIGTERM).is_ok();
    while exists && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        reap();
        exists = killpg(group, None).is_ok();
    }

    if exists {
        let _gone_meanwhile = killpg(group, Signal::SIGKILL);
    }
}
