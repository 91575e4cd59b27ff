//! Closes the dead letter topics of the old name, and creates those of the new one.

use std::time::Duration;

use events::topic;
use messaging::admin::{self, TopicSpec};
use outbox::shell_word;
use tokio_postgres::Client;

use super::Rename;
use crate::{
    Error, Result,
    consumers::profile::Profile,
    dead_letters::{self, Queue, Subscription},
    error::Context,
    watch::forget_resolved,
};

const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct LetterTopics {
    /// The event topics for which the old name has a dead letter topic.
    subscribed: Vec<String>,
    /// The dead letter topics that the new name lacks.
    missing: Vec<TopicSpec>,
}

impl LetterTopics {
    /// Fails unless this login could create the missing topics.
    pub(super) async fn find(rename: &Rename<'_>, profile: &Profile) -> Result<Self> {
        let Rename { kafka, old_name, new_name, .. } = *rename;
        let existing = dead_letters::topics(kafka).await?;
        let suffix = topic::dead_letter("", old_name);
        let subscribed =
            Vec::from_iter(existing.iter().filter_map(|name| name.strip_suffix(&suffix)).map(str::to_owned));

        let mut missing = Vec::new();
        for event_topic in profile.topics.iter().filter(|topic| subscribed.contains(topic)) {
            let name = topic::dead_letter(event_topic, new_name);
            if !topic::is_name(&name) {
                return Err(Error::Invalid(format!("the new name is too long for the topic {name}")));
            }
            if !existing.contains(&name) {
                missing.extend(creatable_spec(rename, &name).await.context(format!(
                    "{name} is missing or hidden by the ACLs, and this login cannot create it; with one that can, run \
                     `brewctl topics --topic {} --consumer {new_name}`",
                    shell_word(event_topic)
                ))?);
            }
        }
        Ok(Self { subscribed, missing })
    }

    /// The event topics in which the consumer can have failures.
    pub(super) fn with_topics_of(&self, profile: &Profile) -> Vec<String> {
        let unread = self.subscribed.iter().filter(|topic| !profile.topics.contains(topic));
        profile.topics.iter().chain(unread).cloned().collect()
    }

    pub(super) fn missing_names(&self) -> Vec<String> {
        self.missing.iter().map(|spec| spec.name.clone()).collect()
    }

    /// No console attends to the old topics afterwards. This stores that their records are resolved, or they would
    /// count as open or expired after a rename back.
    pub(super) async fn replace(
        &self,
        rename: &Rename<'_>,
        client: &Client,
        profile: &Profile,
    ) -> Result<()> {
        let Rename { database, kafka, old_name, .. } = *rename;
        if let Some(watch) = &profile.watch {
            forget_resolved(rename.session(client), database, kafka, &watch.registration).await?;
        }
        for topic in &self.subscribed {
            Queue::open(&Subscription::new(database, topic, old_name), kafka).await?.mark_resolved().await?;
        }

        if !self.missing.is_empty() {
            admin::create(kafka, &self.missing, TIMEOUT).await?;
        }
        Ok(())
    }
}

async fn creatable_spec(rename: &Rename<'_>, name: &str) -> Result<Option<TopicSpec>> {
    let Some(spec) = admin::spec_if_missing(rename.kafka, name).await? else { return Ok(None) };
    let spec = spec.of_dead_letters();
    admin::validate_creation(rename.kafka, &spec, TIMEOUT).await?;
    Ok(Some(spec))
}
