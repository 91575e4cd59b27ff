//! Gives a consumer another name, with its ids, its offsets and its watch.
//!
//! 1. Check the rights, and that the consumer is stopped and has no open failure or unrepaired restore.
//! 2. Commit an unfinished row in `inbox_renames`. Brew's consumers then consume under neither name.
//! 3. Wait until the group is empty, and check for failures again.
//! 4. If the group has the consumer's name, copy its offsets. Create the dead letter topics of the new name.
//! 5. In one transaction, rename the inbox's rows, finish the row of step 2, and write the audit entry.
//!
//! The old name keeps everything until step 5 commits, so the same command finishes a killed run. The audit tables, the
//! old group and the old dead letter topics stay as they are.

mod checks;
mod group;
mod letters;
mod restore;
mod rows;

use database::Decider;
use inbox::{
    Session,
    changes::{StopReason, stop_reason},
};
use messaging::KafkaOptions;
use tokio_postgres::Client;

use self::{letters::LetterTopics, rows::Unfinished};
use crate::{
    Database, Error, Result,
    consumers::{
        access::open_inbox,
        preconditions::{refuse_shop, require_rights},
        profile::{Kind, Profile},
    },
    error::Context,
};

const RUN_AGAIN: &str = "the rename has not finished; run the same command again";

/// A request to rename a consumer.
pub struct Rename<'a> {
    /// The database with the consumer's inbox.
    pub database: &'a Database,
    /// The cluster from which the consumer reads.
    pub kafka: &'a KafkaOptions,
    /// The consumer's present name.
    pub old_name: &'a str,
    /// The name that it gets.
    pub new_name: &'a str,
    /// The consumer's group, if its inbox does not show that.
    pub group: Option<&'a str>,
    /// For the audit entry.
    pub decider: Decider<'a>,
    /// Whether to stop after the checks.
    pub dry_run: bool,
}

/// What a rename has done, or what a dry run would do.
pub struct Renamed {
    /// The number of events in the consumer's inbox.
    pub ids: i64,
    /// The group's name before the rename. The group is renamed only if that is the consumer's old name.
    pub group: String,
    /// The dead letter topics that the new name has lacked.
    pub created_topics: Vec<String>,
    /// Whether the consumer is a paused receiver. It stays paused.
    pub is_paused: bool,
}

impl Rename<'_> {
    /// Returns `None` if the consumer already has the new name. A refusal is an [`Error::Invalid`].
    pub async fn run(&self) -> Result<Option<Renamed>> {
        let mut client = open_inbox(self.database).await?;
        refuse_shop(&client, "rename").await?;
        require_rights(&client, &rows::RIGHTS).await?;

        let (is_continued, earlier_group) = match stop_reason(self.session(&client)).await? {
            Some(StopReason::Renamed { new_name, .. }) if new_name == self.new_name => return Ok(None),
            Some(StopReason::Renaming { new_name, group, .. }) if new_name == self.new_name => (true, group),
            _ => (false, None),
        };
        checks::names(self, &mut client).await?;

        let group = self.group.or(earlier_group.as_deref());
        let profile = Profile::read(self.session(&client), self.kafka, group).await?;
        group::check(self, &client, &profile, is_continued).await?;
        let letters = LetterTopics::find(self, &profile).await?;
        // A continued run checks this in step 3, where a refusal lets the consumer run again.
        if !is_continued || self.dry_run {
            checks::settled(self, &client, &profile, &letters).await?;
        }

        let renamed = Renamed {
            ids: rows::count_ids(self.session(&client)).await?,
            group: profile.group_name.clone(),
            created_topics: letters.missing_names(),
            is_paused: matches!(profile.kind, Kind::Receiver { is_paused: true }),
        };
        if self.dry_run {
            return Ok(Some(renamed));
        }

        let row = Unfinished::start(self, &mut client, group).await?;
        fail::fail_point!("rename-started", |_| std::process::abort());

        if let Err(error) = self.take_over_group(&client, &profile, &letters).await {
            if is_continued && !matches!(error, Error::Invalid(_)) || row.remove(&client).await.is_err() {
                return Err(error).context(RUN_AGAIN);
            }
            return Err(error);
        }
        self.finish(&mut client, &profile, &letters, &row).await.context(RUN_AGAIN)?;
        fail::fail_point!("rename-finished", |_| std::process::abort());
        Ok(Some(renamed))
    }

    /// A session under the old name.
    fn session<'s>(&'s self, client: &'s Client) -> Session<'s> {
        Session::new(client, self.old_name)
    }

    async fn take_over_group(
        &self,
        client: &Client,
        profile: &Profile,
        letters: &LetterTopics,
    ) -> Result<()> {
        profile.wait_until_empty().await?;
        checks::settled(self, client, profile, letters).await?;
        group::copy_offsets(self, profile).await
    }

    async fn finish(
        &self,
        client: &mut Client,
        profile: &Profile,
        letters: &LetterTopics,
        row: &Unfinished,
    ) -> Result<()> {
        letters.replace(self, client, profile).await?;
        fail::fail_point!("rename-copied", |_| std::process::abort());

        let tx = rows::begin(self, client).await?;
        row.finish(self, tx.client(), profile).await?;
        fail::fail_point!("rename-moved", |_| std::process::abort());

        // A consumer with its own client does not wait for a rename.
        group::refuse_members(profile, &profile.group_name).await?;
        Ok(tx.commit().await?)
    }
}
