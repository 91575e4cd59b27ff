//! Reads a secret once, from a file or from a command's output.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use secrecy::SecretString;
use tokio::{io::AsyncReadExt, process::Command};

const MAX_BYTES: u64 = 1 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a secret comes from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A file that contains the secret.
    File(PathBuf),
    /// A file that a library reads itself, so only its changes matter. It can be binary, as a Kafka keystore is.
    Watched(PathBuf),
    /// A program that prints the secret. It runs without a shell.
    Command {
        /// The program's path, or its name on the `PATH`.
        program: String,
        /// The program's arguments. They are never logged, because they may contain another secret.
        arguments: Vec<String>,
    },
}

impl Source {
    /// Splits a command line into words, with a shell's rules for quoting. Nothing is expanded. Returns `None` if the
    /// line is empty or a quote is not closed.
    #[must_use]
    pub fn command(line: &str) -> Option<Self> {
        let mut words = shlex::split(line)?.into_iter();
        Some(Self::Command { program: words.next()?, arguments: words.collect() })
    }

    /// The file's path or the program's name, for logs and metrics.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::File(path) | Self::Watched(path) => path.display().to_string(),
            Self::Command { program, .. } => program.clone(),
        }
    }

    /// Returns the secret without trailing line breaks. This blocks, and must not run a command on a tokio thread.
    pub(crate) fn read(&self) -> io::Result<SecretString> {
        let bytes = match self {
            Self::File(path) | Self::Watched(path) => read_file(path)?,
            Self::Command { program, arguments } => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(run(program, arguments, COMMAND_TIMEOUT))?
            }
        };
        // This also reads UTF-16 with a byte order mark, which Windows PowerShell writes.
        let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
        match text.trim_end_matches(['\r', '\n']) {
            // A file is empty for a moment while a program overwrites it.
            "" => Err(io::Error::other("it is empty")),
            _ if bytes.len() as u64 >= MAX_BYTES => Err(io::Error::other("it is not smaller than 1 MiB")),
            secret if secret.contains('\0') && !matches!(self, Self::Watched(_)) => Err(io::Error::other(
                "it has a NUL, as in UTF-16 without a byte order mark; save it as UTF-8",
            )),
            secret => Ok(secret.into()),
        }
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the program's standard output. Its standard error is discarded, because it may repeat the secret.
async fn run(program: &str, arguments: &[String], limit: Duration) -> io::Result<Vec<u8>> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    #[cfg(unix)]
    command.process_group(0);
    let mut child = command.spawn()?;
    let mut output = Vec::new();
    let finished = async {
        if let Some(stdout) = child.stdout.take() {
            stdout.take(MAX_BYTES).read_to_end(&mut output).await?;
        }
        child.wait().await
    };
    match tokio::time::timeout(limit, finished).await {
        Ok(Ok(status)) if status.success() => Ok(output),
        Ok(status) => Err(io::Error::other(format!("it ended with {}", status?))),
        Err(_) => {
            // A script's children would outlive it, and each retry would leave more of them.
            #[cfg(unix)]
            if let Some(id) = child.id() {
                use nix::{sys::signal, unistd::Pid};
                let _may_have_ended = signal::killpg(Pid::from_raw(id.cast_signed()), signal::SIGKILL);
            }
            child.kill().await?;
            Err(io::Error::other(format!("it did not finish within {limit:?}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret;

    use super::*;

    fn output_of(line: &str) -> Result<String, String> {
        let read = Source::command(line).unwrap().read();
        read.map(|secret| secret.expose_secret().to_owned()).map_err(|error| error.to_string())
    }

    #[test]
    fn command_gets_its_arguments_without_shell_expansion() {
        assert_eq!(output_of("echo 'two  words' $HOME; *").unwrap(), "two  words $HOME; *");
        assert!(Source::command(" ").is_none() && Source::command("echo 'open").is_none());
    }

    #[test]
    fn file_is_decoded_by_its_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}sécret\r\n";
        for bytes in [text.into(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(Source::File(file.path().into()).read().unwrap().expose_secret(), "sécret");
        }
    }

    #[test]
    fn secret_in_utf16_without_a_byte_order_mark_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            std::fs::write(&file, Vec::from_iter("hunter2\r\n".encode_utf16().flat_map(to_bytes))).unwrap();
            let error = Source::File(file.path().into()).read().unwrap_err().to_string();
            assert_eq!(error, "it has a NUL, as in UTF-16 without a byte order mark; save it as UTF-8");
        }
    }

    #[test]
    fn watched_file_can_be_binary() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            Source::Watched(file.path().into()).read().unwrap().expose_secret().to_owned()
        };
        assert_ne!(read(b"\x30\x82\0old"), read(b"\x30\x82\0new"));
    }

    #[test]
    fn error_of_a_failed_command_does_not_contain_its_output() {
        let error = output_of("sh -c 'echo hunter2; echo hunter2 >&2; exit 3'").unwrap_err();
        assert_eq!(error, "it ended with exit status: 3");
        assert_eq!(output_of("echo").unwrap_err(), "it is empty");
        assert!(output_of("yes").is_err());
    }

    #[tokio::test]
    async fn command_that_does_not_finish_is_killed() {
        let error = run("tail", &["-f".into(), "/dev/null".into()], Duration::from_millis(50)).await;
        assert_eq!(error.unwrap_err().to_string(), "it did not finish within 50ms");
    }

    #[tokio::test]
    async fn children_of_a_command_that_does_not_finish_are_killed() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().await.unwrap().success());
        let script = r#"(echo started; sleep 20; echo survived) >"$0" & wait"#;
        let arguments = ["-c".into(), script.into(), pipe.display().to_string()];
        // The read ends when the last child has closed the pipe.
        let output = tokio::spawn(tokio::fs::read_to_string(pipe));
        run("sh", &arguments, Duration::from_secs(2)).await.unwrap_err();
        assert_eq!(output.await.unwrap().unwrap(), "started\n");
    }
}
