//! The `--by` and `--why` options, which are recorded in the audit trail.

use anyhow::bail;
use clap::Args;
use database::Decider;

#[derive(Args)]
pub(crate) struct Attribution {
    /// The reason for this action, recorded in the audit trail. Commands that give up, delete or repeat events require
    /// it, except in a dry run.
    #[arg(long, default_value = "")]
    why: String,
    /// The operator's name, recorded in the audit trail.
    #[arg(long, env = "USER", default_value = "unknown")]
    by: String,
}

impl Attribution {
    pub(crate) fn decider(&self) -> Decider<'_> {
        Decider { who: &self.by, why: &self.why }
    }

    /// Returns an error if `--why` is blank. A dry run records nothing, so it needs no reason.
    pub(crate) fn require_reason(&self, dry_run: bool) -> anyhow::Result<()> {
        if !dry_run && self.why.trim().is_empty() {
            bail!("--why is required: give a reason to record with this decision");
        }
        Ok(())
    }
}
