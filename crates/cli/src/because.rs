//! Who decides, and why: the same for every decision about what is stuck.

use anyhow::bail;
use clap::Args;
use outbox::Decider;

#[derive(Args)]
pub(crate) struct Because {
    /// The reason, recorded with the decision. Required for `discard`, `skip-head` and `prune-adopted`.
    /// `republish`, `release` and `reconcile` need it unless --dry-run is set.
    #[arg(long, default_value = "")]
    why: String,
    /// The operator's name, recorded with the decision.
    #[arg(long, env = "USER", default_value = "unknown")]
    by: String,
}

impl Because {
    pub(crate) fn decider(&self) -> Decider<'_> {
        Decider { who: &self.by, why: &self.why }
    }

    /// Fails where no reason is given.
    pub(crate) fn must_be_told(&self) -> anyhow::Result<()> {
        if self.why.trim().is_empty() {
            bail!("--why is required: give a reason to record with this decision");
        }
        Ok(())
    }
}
