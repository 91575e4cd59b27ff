//! Runs servers in Docker, from the current folder's Compose file or from [`BUNDLED_FILE`].

use std::{path::Path, time::Duration};

use anyhow::{Context, bail, ensure};
use telemetry::output::note;
use tokio::net::TcpStream;
use uuid::Uuid;

use super::{
    State,
    process::{START_TIMEOUT, port_or_free, runs},
};
use crate::profile::Profile;

/// The Compose file that users copy. Only its servers are started from here.
const BUNDLED_FILE: &str = include_str!("../../../../docs/quickstart/compose.yaml");
/// These files are in the folder of a profile that uses [`BUNDLED_FILE`].
const FILE: &str = "compose.yaml";
const PROJECT_FILE: &str = "compose-project";

/// Checks that Docker Compose is available and that the current directory has a compose file. The error says what is
/// missing.
pub(crate) async fn usable() -> Result<(), String> {
    if !Path::new("docker-compose.yml").exists() {
        return Err("there is no docker-compose.yml in this folder".to_owned());
    }
    has_docker().await
}

pub(crate) async fn has_docker() -> Result<(), String> {
    if !runs("docker", &["info"]).await {
        return Err("Docker is not available".to_owned());
    }
    if !runs("docker", &["compose", "version"]).await {
        return Err("the Docker Compose plugin is not installed".to_owned());
    }
    Ok(())
}

/// Makes the profile independent of the current folder, whose Compose file may be the user's. The project gets a random
/// name, so that two folders never share their volumes.
pub(super) fn use_bundled_file(profile: &Profile) -> anyhow::Result<()> {
    let folder = profile.folder();
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join(FILE), BUNDLED_FILE)?;

    if !folder.join(PROJECT_FILE).exists() {
        let project = format!("brew-{}-{:.8}", profile.profile, Uuid::new_v4().to_string());
        std::fs::write(folder.join(PROJECT_FILE), project)?;
    }
    Ok(())
}

/// Starts one service, waits until it is healthy, and returns its host ports.
///
/// Each entry of `ports` pairs a container port with the name of an environment variable. The compose file reads the
/// host port from that variable. If Docker already publishes the container port, the host port stays the same.
/// Otherwise, `preferred_port` or a free host port is chosen.
pub(crate) async fn up<const N: usize>(
    profile: &Profile,
    service: &str,
    ports: [(&str, &str); N],
    preferred_port: Option<u16>,
    other_variable: Option<(&str, &str)>,
) -> anyhow::Result<[u16; N]> {
    let mut host_ports = [0; N];
    for (port, (container_port, _)) in host_ports.iter_mut().zip(ports) {
        *port = match published(profile, service, container_port).await {
            Some(port) => port,
            None => port_or_free(preferred_port)?,
        };
    }
    let variables = ports.iter().zip(host_ports).map(|((_, variable), port)| (*variable, port.to_string()));
    let output = docker(profile, &["up", "--detach", "--wait", service])
        .envs(variables)
        .envs(other_variable)
        .output()
        .await
        .context("failed to run docker compose")?;
    if !output.status.success() {
        note(String::from_utf8_lossy(&output.stderr).trim());
        // Remove the failed container. The caller may next start the server without Docker, and the container must not
        // interfere with that server.
        let _best_effort = docker(profile, &["rm", "--stop", "--force", "--volumes", service]).output().await;
        bail!("docker compose up {service} failed");
    }

    for port in host_ports {
        let is_open = tokio::time::timeout(START_TIMEOUT, until_open(port)).await.is_ok();
        ensure!(is_open, "{service} is healthy, but Docker has not opened 127.0.0.1:{port}");
    }
    Ok(host_ports)
}

/// If Docker runs in a virtual machine, as with Colima, the host's port can open after the container is healthy.
async fn until_open(port: u16) {
    while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Stops one Compose service and keeps its volume.
pub(crate) async fn stop(profile: &Profile, service: &str) -> anyhow::Result<()> {
    run(profile, &["stop", service]).await
}

/// Deletes the profile's containers and volumes, if it has any.
pub(crate) async fn delete(profile: &Profile, state: &State) -> anyhow::Result<()> {
    // An interrupted start can leave a volume that the state does not list.
    let may_have_volumes = state.in_docker() || profile.folder().join(PROJECT_FILE).exists();
    if may_have_volumes { run(profile, &["down", "--volumes"]).await } else { Ok(()) }
}

/// The command has its own process group, so that a second Ctrl-C does not interrupt the clean-up.
pub(super) async fn run(profile: &Profile, arguments: &[&str]) -> anyhow::Result<()> {
    let output =
        docker(profile, arguments).process_group(0).output().await.context("failed to run docker compose")?;
    ensure!(output.status.success(), "docker compose {} failed", arguments.join(" "));
    Ok(())
}

/// Returns the host port of a running service's container port.
async fn published(profile: &Profile, service: &str, container_port: &str) -> Option<u16> {
    let output = docker(profile, &["port", service, container_port]).output().await.ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.trim().rsplit(':').next()?.parse().ok().filter(|port| *port != 0)
}

fn docker(profile: &Profile, arguments: &[&str]) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("docker");
    command.args(["compose", "--project-name"]);
    match std::fs::read_to_string(profile.folder().join(PROJECT_FILE)) {
        Ok(project) => command.arg(project).arg("--file").arg(profile.folder().join(FILE)),
        Err(_) => command.arg(format!("brew-{}", profile.profile)),
    };
    command.args(arguments);

    if profile.fast {
        // Turn off Postgres' durability and raise the limits. The tests create hundreds of databases and topics,
        // which do not fit in the compose file's default limits.
        command.envs([
            ("BREW_POSTGRES_DURABLE", "off"),
            ("BREW_POSTGRES_CONNECTIONS", "300"),
            ("BREW_POSTGRES_MEMORY", "2g"),
            ("BREW_KAFKA_MEMORY", "2g"),
        ]);
    }
    command
}
