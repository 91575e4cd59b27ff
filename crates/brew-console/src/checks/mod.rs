//! Runs `doctor` and `outbox verify` for the Health page. Both can take minutes, so they run in the background, and the
//! page shows their latest results.

mod doctor;

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, SystemTime},
};

use operations::{
    Database,
    verify::outbox::{Report, Window, verify},
};
use outbox::admin::finding::Finding;
use tokio::{sync::watch, time::timeout};

use crate::{
    monitor::Monitor,
    options::Options,
    problem::{Problem, Result},
};

const VERIFY_WINDOW: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Checks {
    pub(crate) doctor: Job<(), Vec<Finding>>,
    pub(crate) verify: Job<Database, Report>,
}

impl Checks {
    pub(crate) async fn run(&self, options: &Options, monitor: &Monitor) -> Infallible {
        let verify_last_hour = |outbox: Database| async move {
            let window = Window { since: Some(SystemTime::now() - VERIFY_WINDOW), ..Window::default() };
            Ok(verify(&mut outbox.open().await?, &options.kafka, &window).await?)
        };
        tokio::select! {
            never = self.doctor.serve(|()| doctor::run(options, monitor)) => never,
            never = self.verify.serve(verify_last_hour) => never,
        }
    }
}

/// A check that runs on request, one at a time. It takes an `I` and produces a `T`.
pub(crate) struct Job<I, T>(watch::Sender<Progress<I, T>>);

pub(crate) struct Progress<I, T> {
    /// The input of the current run.
    pub(crate) running: Option<I>,
    pub(crate) last: Option<Arc<Finished<I, T>>>,
}

pub(crate) struct Finished<I, T> {
    pub(crate) input: I,
    pub(crate) at: SystemTime,
    pub(crate) result: Result<T>,
}

impl<I, T> Default for Job<I, T> {
    fn default() -> Self {
        Self(watch::Sender::new(Progress { running: None, last: None }))
    }
}

impl<I: Clone, T> Job<I, T> {
    /// Starts a run. Returns false if one is already in progress.
    pub(crate) fn start(&self, input: I) -> bool {
        self.0.send_if_modified(|progress| {
            let is_idle = progress.running.is_none();
            if is_idle {
                progress.running = Some(input);
            }
            is_idle
        })
    }

    pub(crate) fn progress(&self) -> Progress<I, T> {
        let progress = self.0.borrow();
        Progress { running: progress.running.clone(), last: progress.last.clone() }
    }

    async fn serve<F: Future<Output = Result<T>>>(&self, work: impl Fn(I) -> F) -> Infallible {
        let mut changes = self.0.subscribe();
        loop {
            let requested = changes.wait_for(|progress| progress.running.is_some()).await;
            let Some(input) = requested.ok().and_then(|progress| progress.running.clone()) else { continue };
            let result = timeout(TIMEOUT, work(input.clone()))
                .await
                .unwrap_or_else(|late| Err(Problem::unavailable(late)));
            let finished = Finished { input, at: SystemTime::now(), result };
            self.0.send_replace(Progress { running: None, last: Some(Arc::new(finished)) });
        }
    }
}
