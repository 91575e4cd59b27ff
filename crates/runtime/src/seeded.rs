//! Deliberate bugs, one for each defect that `brewctl verify` must detect. They exist only in builds with the
//! `seeded-bugs` feature, which tests enable. Any other build refuses to start if a bug is requested.

/// The environment variable that names the bug to enable.
pub const VARIABLE: &str = "BREW_SEEDED_BUG";

/// A deliberate bug. The [names](Self::name) do not change between releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The relay marks a whole batch as published but sends only half of it.
    MarksUnsent,
    /// The relay generates a new event id for each send, instead of using the event id that is stored in the row.
    ForgesEventId,
    /// The relay sends each record a second time, with a rewritten payload.
    RewritesCopies,
    /// The relay sends each batch in reverse order.
    SendsBackwards,
    /// The relay never publishes the rows in the upper half of the outbox's shards.
    LeavesShards,
    /// inventory-service skips some events but commits their offsets.
    SwallowsEvents,
    /// inventory-service appends each of its reply events to its outbox twice.
    AnswersTwice,
    /// inventory-service reserves stock without reducing the available quantity.
    LeavesShelf,
    /// payment-service treats a payment capture as successful without calling the payment provider.
    BelievesCapture,
    /// payment-service repeats each call as if its reply was lost, and uses a new idempotency key for each attempt.
    NewKeyPerTry,
    /// order-service ignores the event that reports a captured payment.
    IgnoresCapture,
}

impl Bug {
    /// All deliberate bugs.
    pub const ALL: [Self; 11] = [
        Self::MarksUnsent,
        Self::ForgesEventId,
        Self::RewritesCopies,
        Self::SendsBackwards,
        Self::LeavesShards,
        Self::SwallowsEvents,
        Self::AnswersTwice,
        Self::LeavesShelf,
        Self::BelievesCapture,
        Self::NewKeyPerTry,
        Self::IgnoresCapture,
    ];

    /// The value of [`VARIABLE`] that enables this bug.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MarksUnsent => "marks-unsent",
            Self::ForgesEventId => "forges-event-id",
            Self::RewritesCopies => "rewrites-copies",
            Self::SendsBackwards => "sends-backwards",
            Self::LeavesShards => "leaves-shards",
            Self::SwallowsEvents => "swallows-events",
            Self::AnswersTwice => "answers-twice",
            Self::LeavesShelf => "leaves-shelf",
            Self::BelievesCapture => "believes-capture",
            Self::NewKeyPerTry => "new-key-per-try",
            Self::IgnoresCapture => "ignores-capture",
        }
    }
}

/// The reason why the bug requested in [`VARIABLE`] cannot be enabled.
#[derive(Debug, thiserror::Error)]
pub enum NoSuchBug {
    /// This build lacks the `seeded-bugs` feature.
    #[error("{VARIABLE} is set, but this build has no seeded bugs; only test builds have them (`make test`)")]
    NotBuilt,
    /// No bug has this name.
    #[error("{VARIABLE}={0} is not a known seeded bug")]
    Unknown(String),
}

/// If [`VARIABLE`] is set, enables the bug with that name.
pub(crate) fn arm_from_env() -> Result<(), NoSuchBug> {
    let Ok(name) = std::env::var(VARIABLE) else { return Ok(()) };
    if !cfg!(feature = "seeded-bugs") {
        return Err(NoSuchBug::NotBuilt);
    }
    let bug = Bug::ALL.into_iter().find(|bug| bug.name() == name).ok_or(NoSuchBug::Unknown(name))?;
    tracing::warn!(bug = bug.name(), "SEEDED BUG: this process misbehaves on purpose");
    fail::cfg(bug.name(), "return").map_err(NoSuchBug::Unknown)
}

/// Whether `bug` is enabled in this process. Always false without the `seeded-bugs` feature.
#[must_use]
pub fn seeded(bug: Bug) -> bool {
    let _name = bug.name();
    fail::fail_point!(_name, |_| true);
    false
}
