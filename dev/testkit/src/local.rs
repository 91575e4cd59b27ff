//! Starts a test's private servers with `brewctl local up`.

use std::path::PathBuf;

use nix::unistd::Pid;
use serde_json::Value as Json;
use tokio::process::Command;

/// Runs `brewctl local up` for `profile`, which names a separate set of local servers. Returns the profile's
/// `state.json`, which describes the running servers. `fast` turns durability off, so a crash can lose data.
pub(crate) async fn up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Json {
    try_up(profile, fast, variables).await.unwrap_or_else(|stderr| panic!("{stderr}"))
}

/// Starts the servers as [`up`] does. If the command fails, returns its stderr instead of panicking.
pub(crate) async fn try_up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Result<Json, String> {
    let mut command = Command::new(built_program("brew"));
    command.args(["local", "up", "--profile", profile]).args(fast.then_some("--fast"));
    command.current_dir(root()).env_remove("DATABASE_URL").env_remove("KAFKA_BROKERS");
    command.envs(variables.iter().copied());
    let output = command.output().await.unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(serde_json::from_slice(&std::fs::read(folder(profile).join("state.json")).unwrap()).unwrap())
}

/// Returns the path of another package's program, for which Cargo sets no `CARGO_BIN_EXE_` variable.
/// The programs are in a folder above the test binary. Its depth is no stable part of Cargo's layout.
pub fn built_program(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let mut candidates = test.ancestors().map(|folder| folder.join(name));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| panic!("{name} is not built; run `make build`"))
}

/// Returns the pid of a server, given its entry in the `state.json` that `brewctl local up` wrote.
pub(crate) fn pid(process: &Json) -> Pid {
    let pid = process["pid"].as_i64().expect("a process entry with a pid");
    Pid::from_raw(i32::try_from(pid).unwrap())
}

/// Waits until the process `pid` has exited. Its `exe` link vanishes earlier, while `brewctl local up` would still
/// take the server for running and start no new one.
pub async fn ended(pid: Pid) {
    crate::until("the server to exit", async || has_exited(pid).await.then_some(())).await;
}

/// Linux's `ps` adds `l` to a zombie's state while its other threads are still exiting.
async fn has_exited(pid: Pid) -> bool {
    let state = ps("stat", pid).await;
    state.is_empty() || state.starts_with('Z') && !state.contains('l')
}

/// Returns one column of `ps`, or an empty text if the process is gone. Unlike `/proc`, `ps` also exists on macOS.
pub(crate) async fn ps(column: &str, pid: Pid) -> String {
    let arguments = ["-ww", "-o", &format!("{column}="), "-p", &pid.to_string()];
    let output = Command::new("ps").args(arguments).output().await.unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The folder that holds the state and data of `profile`.
pub(crate) fn folder(profile: &str) -> PathBuf {
    root().join(std::env::var_os("BREW_STATE").unwrap_or_else(|| ".brew".into())).join(profile)
}

/// The workspace's root folder.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn killed_process_has_not_ended_while_the_kernel_frees_its_memory() {
        let arguments = ["if=/dev/zero", "bs=1G", "count=1"];
        let mut child = Command::new("dd").args(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap());
        // `dd` writes only after it has filled its buffer.
        child.stdout.as_mut().unwrap().read_u8().await.unwrap();
        child.start_kill().unwrap();
        ended(pid).await;
        assert!(child.try_wait().unwrap().is_some());
    }
}
