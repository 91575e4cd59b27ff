//! Finds Brew's other programs in the folder of the running `brewctl`.

use std::process::Stdio;

use anyhow::ensure;
use tokio::process::Command;

/// librdkafka's warnings about a broker that has just started would flood the output. The replication client logs even
/// expected errors, and Brew reports the others itself.
pub(crate) const ONLY_ERRORS: &str = "error,pgwire_replication::client::tokio_client=off";

/// Returns the command that runs the service `name`, with its admin endpoint on a free port.
pub fn service_command(name: &str) -> anyhow::Result<Command> {
    let program = std::env::current_exe()?.with_file_name(name);
    ensure!(
        program.exists(),
        "{} is missing; install Brew's programs in one folder, or run `make build`",
        program.display()
    );
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).kill_on_drop(true).env("BREW__ADMIN__ADDRESS", "127.0.0.1:0");
    if std::env::var_os("RUST_LOG").is_none() {
        command.env("RUST_LOG", ONLY_ERRORS);
    }
    Ok(command)
}
