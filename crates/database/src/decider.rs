//! The operator and the reason that are recorded with a manual intervention.

/// Identifies the operator who made a decision, and the reason for it.
#[derive(Debug, Clone, Copy)]
pub struct Decider<'a> {
    /// The operator's name.
    pub who: &'a str,
    /// The reason, for the audit trail.
    pub why: &'a str,
}
