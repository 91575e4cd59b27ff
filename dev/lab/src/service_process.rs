//! Runs a service as a child process. The lab commands run the same binaries as a deployment does.

use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use local_dev::{local::free_port, service_command};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::process::{Child, Command};

pub(crate) fn free_address() -> anyhow::Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}

/// Runs a one-off command of the service `name`, such as its migrations.
pub(crate) async fn run_once(name: &str, arguments: &[&str], setting: (&str, String)) -> anyhow::Result<()> {
    let mut command = service_command(name)?;
    command.args(arguments).env(setting.0, setting.1).stdout(Stdio::null());
    let end = command.status().await.with_context(|| format!("failed to run {name}"))?;
    ensure!(end.success(), "{name} {} exited with {end}", arguments.join(" "));
    Ok(())
}

/// A running service. Dropping it kills the process.
pub(crate) struct ServiceProcess {
    name: &'static str,
    child: Child,
}

impl ServiceProcess {
    /// Starts the service with `settings` added to the inherited environment, and discards its standard output.
    pub(crate) fn start(name: &'static str, settings: &[(&str, String)]) -> anyhow::Result<Self> {
        Self::spawn(name, service_command(name)?.envs(settings.iter().cloned()).stdout(Stdio::null()))
    }

    /// Starts `command`. For one of Brew's services, build the command with [`service_command`].
    pub(crate) fn spawn(name: &'static str, command: &mut Command) -> anyhow::Result<Self> {
        Ok(Self { name, child: command.spawn().with_context(|| format!("failed to start {name}"))? })
    }

    pub(crate) fn pid(&self) -> anyhow::Result<i32> {
        Ok(i32::try_from(self.child.id().with_context(|| format!("{} has exited", self.name))?)?)
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill(Pid::from_raw(self.pid()?), signal).with_context(|| format!("failed to signal {}", self.name))
    }

    /// Fails if the process has exited.
    pub(crate) fn ensure_running(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("{} exited with {status}", self.name),
            None => Ok(()),
        }
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub(crate) async fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.child.kill().await?)
    }

    /// Sends SIGTERM and waits for the process to exit. Fails unless it exits successfully.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        if self.child.id().is_some() {
            self.signal(Signal::SIGTERM)?;
        }
        let status = self.child.wait().await?;
        ensure!(status.success(), "{} exited with {status}", self.name);
        Ok(())
    }

    /// Stops the process with SIGTERM, and returns its peak resident memory in megabytes. Fails unless it exits
    /// successfully.
    pub(crate) async fn stop_with_peak_mb(self) -> anyhow::Result<f64> {
        let peak_mb = crate::resources::peak_resident_mb(self.pid()?)?;
        self.stop().await?;
        Ok(peak_mb)
    }
}
