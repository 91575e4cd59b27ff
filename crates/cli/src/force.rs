//! The `--force` option of the commands that can send an old event after a newer one.

#[derive(clap::Args)]
pub(crate) struct Force {
    /// Send old events to a topic that is or may be compacted, although they replace the newest values of their keys.
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Fails if `objection` returns one, unless the option is set.
    pub(crate) async fn check(
        &self,
        objection: impl Future<Output = anyhow::Result<Option<String>>>,
    ) -> anyhow::Result<()> {
        if self.force {
            return Ok(());
        }
        match objection.await? {
            None => Ok(()),
            Some(why) => anyhow::bail!("{why}; select the key's newer events too, or pass --force"),
        }
    }
}
