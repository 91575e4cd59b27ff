//! Fault injection for demonstrations. A **crash point** is a place in the code where the process can be made to abort.
//! A crash point has an effect only if it is **armed**, that is, named in the environment variable [`VARIABLE`]. A
//! process with an armed crash point logs a warning at start-up.
//!
//! Tests also use the `fail` crate's fail points. These exist only in builds with the `seeded-bugs` feature. For
//! example, `FAILPOINTS=relay-claimed=2*off->return` aborts the process the third time it reaches the fail point
//! `relay-claimed`.

use std::{io::Write, sync::OnceLock};

use crate::seeded;

/// The environment variable that selects the [`CrashPoint`] at which the process aborts.
pub const VARIABLE: &str = "BREW_FAULT_INJECTION";

/// A place in the code where the process can be made to abort. The [names](Self::name) do not change between releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// In the relay, after Kafka has acknowledged a whole batch and before any row is marked as published.
    AfterAckBeforeMark,
    /// In a consumer, after the business transaction commits and before the offset is committed.
    AfterCommitBeforeOffset,
}

impl CrashPoint {
    /// Returns the value of [`VARIABLE`] that makes the process abort at this point.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AfterAckBeforeMark => "after-ack-before-mark",
            Self::AfterCommitBeforeOffset => "after-commit-before-offset",
        }
    }
}

/// An invalid fault injection variable, which prevents the process from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The value of [`VARIABLE`] is not the name of a [`CrashPoint`].
    #[error(
        "{VARIABLE}={0} is not a crash point; use `after-ack-before-mark` or `after-commit-before-offset`"
    )]
    UnknownPoint(String),
    /// `FAILPOINTS` is set, but this build does not include the `fail` crate's fail points.
    #[error("FAILPOINTS is set, but this build has no fail points; only test builds have them (`make test`)")]
    NoFailPoints,
    /// [`seeded::VARIABLE`] asks for a deliberate bug that does not exist in this build.
    #[error(transparent)]
    Bug(#[from] seeded::NoSuchBug),
}

static ARMED: OnceLock<CrashPoint> = OnceLock::new();

/// Enables the faults that the environment variables [`VARIABLE`], [`seeded::VARIABLE`] and `FAILPOINTS` ask for. Call
/// it once at start-up.
pub fn arm_from_env() -> Result<(), Error> {
    if let Ok(points) = std::env::var("FAILPOINTS") {
        if !fail::has_failpoints() {
            return Err(Error::NoFailPoints);
        }
        tracing::warn!(points, "FAULT INJECTION: this process will fail on purpose");
        // Leak the `FailScenario`, because dropping it would disable the fail points.
        std::mem::forget(fail::FailScenario::setup());
    }
    // The deliberate bugs in `seeded` are implemented as fail points. Enable them after `FailScenario::setup`, because
    // it clears all fail points.
    seeded::arm_from_env()?;

    let Ok(name) = std::env::var(VARIABLE) else { return Ok(()) };
    let all = [CrashPoint::AfterAckBeforeMark, CrashPoint::AfterCommitBeforeOffset];
    let point = all.into_iter().find(|point| point.name() == name).ok_or(Error::UnknownPoint(name))?;
    tracing::warn!(point = point.name(), "FAULT INJECTION: this process will abort on purpose");
    ARMED.get_or_init(|| point);
    Ok(())
}

/// Aborts the process if [`VARIABLE`] selected `point`. Prints one `CRASH` line first. Nothing is unwound, drained or
/// flushed.
pub fn crash_if_armed(point: CrashPoint, detail: impl FnOnce() -> String) {
    if ARMED.get() == Some(&point) {
        // Avoid `println!`, which would panic before the abort if standard output is closed.
        let mut out = std::io::stdout().lock();
        let _closed = writeln!(out, "CRASH {}: {}", point.name(), detail()).and_then(|()| out.flush());
        std::process::abort();
    }
}
