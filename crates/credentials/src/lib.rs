//! Passwords, tokens and certificates that change while a process runs.
//!
//! Each [`Source`] has one thread, which reads it repeatedly for as long as the process runs. All clients share the
//! value that the thread read last, so opening a connection never runs a command. If a read fails, the previous value
//! stays in use, and the metric `brew_credential_refresh_failing` reports the failure.

mod source;

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use opentelemetry::KeyValue;
use secrecy::{ExposeSecret, SecretString};
use telemetry::{catalogue, metrics};
use tokio::sync::watch;

pub use source::Source;

const FILE_INTERVAL: Duration = Duration::from_secs(1);
const COMMAND_INTERVAL: Duration = Duration::from_secs(20);
/// The wait before a failed command runs again.
const COMMAND_RETRY: Duration = Duration::from_secs(5);

static CREDENTIALS: Mutex<BTreeMap<Source, Credential>> = Mutex::new(BTreeMap::new());

/// A source has never been read successfully. The message contains nothing that the source returned.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot read a credential from {name}: {problem}")]
pub struct Error {
    name: String,
    problem: String,
}

/// The latest secret. It is `None` before the first read has finished, and an error until a read has succeeded.
type State = Option<Result<SecretString, Error>>;

/// The current value of a [`Source`]. Each clone remembers which value it has returned last.
#[derive(Clone)]
pub struct Credential(watch::Receiver<State>);

impl Credential {
    /// Returns the credential of `source`. The first call for a source starts its thread. For a file, that call also
    /// reads it once.
    #[must_use]
    pub fn of(source: &Source) -> Self {
        let mut credentials = CREDENTIALS.lock().unwrap_or_else(PoisonError::into_inner);
        let mut credential = credentials.entry(source.clone()).or_insert_with(|| Self::start(source)).clone();
        credential.0.mark_unchanged();
        credential
    }

    fn start(source: &Source) -> Self {
        let (state, receiver) = watch::channel(None);
        let mut refresher = Refresher { source: source.clone(), state: state.clone(), problem: None };
        let mut wait = match source {
            Source::File(_) | Source::Watched(_) => refresher.refresh(),
            Source::Command { .. } => Duration::ZERO,
        };
        #[expect(clippy::disallowed_methods, reason = "this runs on its own thread")]
        let repeat = move || {
            loop {
                std::thread::sleep(wait);
                wait = refresher.refresh();
            }
        };
        if let Err(error) = std::thread::Builder::new().name("credential".to_owned()).spawn(repeat) {
            state.send_replace(Some(Err(Error { name: source.name(), problem: error.to_string() })));
        }
        Self(receiver)
    }

    /// Returns the current secret. Waits only if the source's command is running for the first time.
    ///
    /// # Errors
    /// Returns an error if the source has never been read successfully.
    pub async fn secret(&mut self) -> Result<SecretString, Error> {
        loop {
            if let Some(result) = self.0.borrow_and_update().clone() {
                return result;
            }
            self.changed().await;
        }
    }

    /// Returns the current secret without waiting, or `None` if no read has succeeded yet.
    pub fn latest(&mut self) -> Option<SecretString> {
        self.0.borrow_and_update().clone()?.ok()
    }

    /// Whether the secret has changed since this clone last returned it.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.0.has_changed().unwrap_or(false)
    }

    /// Waits until the secret has changed since this clone last returned it, or since this method last returned.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// Reports whether the credential called `name` is failing to refresh. A user of a credential calls this if it checks
/// the new value itself, for example that a certificate matches its key.
pub fn report_failing(name: &str, is_failing: bool) {
    let label = [KeyValue::new("credential", name.to_owned())];
    metrics::gauge(&catalogue::CREDENTIAL_FAILING).record(f64::from(is_failing), &label);
}

struct Refresher {
    source: Source,
    state: watch::Sender<State>,
    /// Why the last read failed. A problem is logged only when it differs from the last one.
    problem: Option<String>,
}

impl Refresher {
    /// Reads the source once, and returns the wait before the next read.
    fn refresh(&mut self) -> Duration {
        let name = self.source.name();
        let read =
            self.source.read().map_err(|error| Error { name: name.clone(), problem: error.to_string() });
        let problem = read.as_ref().err().map(|error| error.problem.clone());
        if problem.is_some() && problem != self.problem {
            tracing::warn!(credential = name, problem, "failed to read a credential");
        }
        report_failing(&name, problem.is_some());
        self.problem = problem;
        self.state.send_if_modified(|state| {
            let is_new = match (&*state, &read) {
                (Some(Ok(old)), Ok(new)) => old.expose_secret() != new.expose_secret(),
                (Some(Ok(_)), Err(_)) => false,
                (None | Some(Err(_)), _) => true,
            };
            if is_new {
                *state = Some(read);
            }
            is_new
        });
        match (&self.source, &self.problem) {
            (Source::File(_) | Source::Watched(_), _) => FILE_INTERVAL,
            (Source::Command { .. }, None) => COMMAND_INTERVAL,
            (Source::Command { .. }, Some(_)) => COMMAND_RETRY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_refresh_keeps_the_previous_secret() {
        let folder = tempfile::tempdir().unwrap();
        let (path, (state, receiver)) = (folder.path().join("password"), watch::channel(None));
        let mut refresher = Refresher { source: Source::File(path.clone()), state, problem: None };
        let mut credential = Credential(receiver);
        for (written, has_changed, expected) in [
            ("", true, None),
            ("old\n", true, Some("old")),
            ("", false, Some("old")),
            ("new", true, Some("new")),
        ] {
            std::fs::write(&path, written).unwrap();
            refresher.refresh();
            assert_eq!(credential.has_changed(), has_changed, "{written:?}");
            assert_eq!(credential.latest().as_ref().map(ExposeSecret::expose_secret), expected);
        }
    }

    #[tokio::test]
    async fn clients_share_the_output_of_one_run_of_a_command() {
        let source = Source::command("sh -c 'echo $$'").unwrap();
        let first = Credential::of(&source).secret().await.unwrap();
        let second = Credential::of(&source).secret().await.unwrap();
        assert_eq!(first.expose_secret(), second.expose_secret());
    }
}
