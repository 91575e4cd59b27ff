//! The `--force` option of the commands that can send an old event after a newer one.

use cli_common::output::note;

#[derive(clap::Args)]
pub(crate) struct Force {
    /// Send old events to a compacted topic, although they replace the newest values of their keys.
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Fails if `objection` returns one, unless the option is set. A check that fails only causes a warning, because
    /// earlier releases needed no access to the topic's settings.
    pub(crate) async fn check(
        &self,
        objection: impl Future<Output = anyhow::Result<Option<String>>>,
    ) -> anyhow::Result<()> {
        if self.force {
            return Ok(());
        }
        match objection.await {
            Ok(None) => {}
            Ok(Some(why)) => anyhow::bail!("{why}; select the key's newer events too, or pass --force"),
            Err(error) => {
                note(format_args!("warning: on a compacted topic, old events replace newer ones: {error:#}"))
            }
        }
        Ok(())
    }
}
