//! Runs servers in Docker, from the project's compose file.

use std::path::Path;

use anyhow::{Context, bail, ensure};

use crate::output::note;

use super::{
    Profile, State,
    process::{free_port, runs},
};

/// Checks that Docker Compose is available and that the current directory has a compose file. The error says what is
/// missing.
pub(crate) async fn usable() -> Result<(), String> {
    if !Path::new("docker-compose.yml").exists() {
        return Err("there is no docker-compose.yml in this folder".to_owned());
    }
    if !runs("docker", &["info"]).await {
        return Err("Docker is not available".to_owned());
    }
    if !runs("docker", &["compose", "version"]).await {
        return Err("the Docker Compose plugin is not installed".to_owned());
    }
    Ok(())
}

/// Starts one service, waits until it is healthy, and returns its host ports.
///
/// Each entry of `ports` pairs a container port with the name of an environment variable. The compose file reads the
/// host port from that variable. If Docker already publishes the container port, the host port stays the same.
/// Otherwise, a free host port is chosen.
pub(crate) async fn up<const N: usize>(
    profile: &Profile,
    service: &str,
    ports: [(&str, &str); N],
) -> anyhow::Result<[u16; N]> {
    let mut host_ports = [0; N];
    for (port, (container_port, _)) in host_ports.iter_mut().zip(ports) {
        *port = match published(profile, service, container_port).await {
            Some(port) => port,
            None => free_port()?,
        };
    }
    let variables = ports.iter().zip(host_ports).map(|((_, variable), port)| (*variable, port.to_string()));
    let output = docker(profile, &["up", "--detach", "--wait", service])
        .envs(variables)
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
    Ok(host_ports)
}

/// Stops one Compose service and keeps its volume.
pub(crate) async fn stop(profile: &Profile, service: &str) -> anyhow::Result<()> {
    run(profile, &["stop", service]).await
}

/// Deletes the profile's containers and volumes, if it has any.
pub(crate) async fn delete(profile: &Profile, state: &State) -> anyhow::Result<()> {
    if state.in_docker() { run(profile, &["down", "--volumes"]).await } else { Ok(()) }
}

async fn run(profile: &Profile, arguments: &[&str]) -> anyhow::Result<()> {
    let output = docker(profile, arguments).output().await.context("failed to run docker compose")?;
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
    let project = format!("brew-{}", profile.profile);
    command.args(["compose", "--project-name", &project]).args(arguments);
    if profile.fast {
        // Turn off Postgres' durability and raise the memory limits. The tests create hundreds of databases and topics,
        // which do not fit in the compose file's default limits.
        command.envs([
            ("BREW_POSTGRES_DURABLE", "off"),
            ("BREW_POSTGRES_MEMORY", "2g"),
            ("BREW_KAFKA_MEMORY", "2g"),
        ]);
    }
    command
}
