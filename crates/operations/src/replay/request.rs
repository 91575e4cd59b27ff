//! What an operator asks a replay to do.

use std::{collections::BTreeSet, time::SystemTime};

use outbox::shell_word;

use crate::timestamp;

/// What becomes of the follow-ups of replayed events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FollowUps {
    /// They keep their ids, so the next service skips them as duplicates.
    Skip,
    /// They get new ids, so the next service applies them in addition to the first ones.
    New,
}

/// The options of `brewctl inbox replay`, whose help describes them.
#[expect(missing_docs, reason = "the command's help describes each option")]
pub struct Request {
    pub consumer: String,
    pub since: SystemTime,
    pub until: Option<SystemTime>,
    /// Empty selects all topics.
    pub topics: BTreeSet<String>,
    /// Empty selects all keys.
    pub keys: BTreeSet<String>,
    pub out_of_order: bool,
    pub follow_ups: Option<FollowUps>,
    pub group: Option<String>,
    pub id_header: Option<String>,
    pub ignored_types: Vec<String>,
    pub again: bool,
    pub even_if_expired: bool,
}

impl Request {
    /// The options that determine the effect, in a canonical form. Equal text means the same replay.
    #[must_use]
    pub fn arguments(&self) -> String {
        let mut words = vec![format!("--since {}", timestamp::format(self.since))];
        words.extend(self.until.map(|until| format!("--until {}", timestamp::format(until))));
        words.extend(self.topics.iter().map(|topic| option("topic", topic)));
        words.extend(self.keys.iter().map(|key| option("key", key)));
        words.extend(self.out_of_order.then(|| "--out-of-order".to_owned()));
        words.extend(self.follow_ups.map(|choice| match choice {
            FollowUps::Skip => option("follow-ups", "skip"),
            FollowUps::New => option("follow-ups", "new"),
        }));
        words.extend(self.group.iter().map(|group| option("group", group)));
        words.extend(self.id_header.iter().map(|name| option("id-header", name)));
        words.join(" ")
    }

    /// [`Self::arguments`], and the options that only lift a refusal.
    #[must_use]
    pub fn all_arguments(&self) -> String {
        let mut words = vec![self.arguments()];
        words.extend(self.ignored_types.iter().map(|name| option("ignore-type", name)));
        words.extend(self.again.then(|| "--again".to_owned()));
        words.extend(self.even_if_expired.then(|| "--even-if-expired".to_owned()));
        words.join(" ")
    }
}

fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", shell_word(value))
}
