//! The hints and the offered repairs that end the output of `brewctl inbox status`.

use inbox::{
    status::ConsumerStatus,
    watches::{Registration, Watch},
};
use operations::consumers::{GroupState, SimilarGroup};
use outbox::shell_word;
use telemetry::output::{note, printable};

use super::watch::{options_of, repeated};
use crate::offer::offer;

pub(super) struct Advice {
    /// The options that select the consumer and its database.
    pub(super) options: String,
}

impl Advice {
    fn offer(&self, purpose: &str, subcommand: &str, options: &str) {
        offer(purpose, &format!("brewctl {subcommand}{}{options}", self.options));
    }

    pub(super) fn on_status(&self, status: &ConsumerStatus) {
        if status.is_paused {
            self.offer("deliver again, once the pause's reason no longer holds", "inbox resume", "");
        }
        if !status.gaps.is_empty() {
            note(
                "On the producer's database, `brewctl outbox verify` prints a command that republishes lost events.",
            );
            let purpose = "give up the events in the gap, after you have republished what you can";
            self.offer(purpose, "inbox accept-gap", " --why REASON");
        }
        if status.is_registered && status.needing_an_operator() + status.retrying > 0 {
            // A plain redrive would repeat the effects of an event without proof.
            if status.without_proof == 0 {
                self.offer("try the failed events now, once the cause is fixed", "inbox redrive", " --all");
            }
            self.offer("give up the failed events for good", "inbox discard", " --all --why REASON");
        }
    }

    pub(super) fn on_watch(&self, watch: &Watch, status: &ConsumerStatus) {
        if watch.missing > 0 {
            self.offer("list and redrive the missing events that have a dead letter", "dlq list", "");
        }
        // For a receiver, this command would discard its failed events instead.
        if watch.missing > 0 && !status.is_registered {
            self.offer("give up the missing events for good", "inbox discard", " --all --why REASON");
        }
        if watch.needs_console() {
            note("Only a running `brewctl console` checks a watch. Start one that knows this database.");
        } else if watch.unchecked().is_some() {
            self.offer("compare its records with its inbox", "inbox verify", "");
        }
        if !watch.gaps.is_empty() || watch.has_unread_start {
            let purpose = "leave those records, and all from before the watch, unchecked for good";
            self.offer(purpose, "inbox accept-gap", " --why REASON");
        }
    }

    pub(super) fn on_group(&self, group: &GroupState, status: &ConsumerStatus, watch: Option<&Watch>) {
        let GroupState { description, lags, expired, .. } = group;
        let has_lag = lags.iter().any(|(topic, lag)| *lag > 0 && !description.omits(topic));
        if description.members.is_empty() && (has_lag || *expired > 0 || status.waiting() > 0) {
            note("No member of the group is running. Start the consumer, or read its log.");
        } else if status.receiver_problem.is_some() {
            note("The receiver is not ready. Fix that cause, and it continues by itself.");
        } else if !status.held_offsets.is_empty() {
            note("An event keeps failing. Read the consumer's log, and fix the cause.");
        } else if has_lag && !status.is_paused {
            note(
                "If the lag stays, read the members' logs. An open transaction or a slow broker can hide records.",
            );
            note("If it falls too slowly, add members.");
        }

        let (dropped, read): (Vec<_>, Vec<_>) =
            lags.keys().cloned().partition(|topic| description.omits(topic));
        dropped.iter().for_each(|topic| note(printable(&format!("No member of the group reads {topic}."))));
        match watch {
            Some(watch) => self.change_watch(&watch.registration, group, read),
            None if status.is_registered || !status.topics.is_empty() => {
                for topic in &dropped {
                    let option = format!(" --topic {}", shell_word(topic));
                    self.offer(
                        "give up that topic's unread records, if that is intended",
                        "inbox retire",
                        &option,
                    );
                }
            }
            None => self.start_watch(group, &read, &dropped),
        }
    }

    fn start_watch(&self, group: &GroupState, topics: &[String], dropped: &[String]) {
        let options = match &group.similar {
            Some(SimilarGroup { name, topics }) => repeated("--topic", topics) + &repeated("--group", [name]),
            None if group.has_offsets && !topics.is_empty() => repeated("--topic", topics),
            None => r#" --topic "${TOPIC:?}" --group "${GROUP:?}""#.to_owned(),
        };
        let mut purpose = "check for skipped events, once every member uses the inbox".to_owned();
        purpose.extend(dropped.iter().map(|topic| format!(", and give up the unread records of {topic}")));
        self.offer(&purpose, "inbox watch", &options);
    }

    /// `read` are the watch's topics that the group may still read.
    fn change_watch(&self, registration: &Registration, group: &GroupState, read: Vec<String>) {
        let offer =
            |purpose: &str, changed: Registration| self.offer(purpose, "inbox watch", &options_of(&changed));
        let Registration { topics, ignored_topics, .. } = registration;

        if let Some(SimilarGroup { name, .. }) = &group.similar {
            offer(
                &format!("watch the group {name} instead"),
                Registration { group: name.clone(), ..registration.clone() },
            );
        }
        if read.len() < topics.len() && !read.is_empty() {
            offer(
                "give up that topic's unread records, if that is intended",
                Registration { topics: read, ..registration.clone() },
            );
        }

        let mut added = Vec::from_iter(group.description.topics.iter().cloned());
        added.retain(|topic| !topics.contains(topic) && !ignored_topics.contains(topic));
        if !added.is_empty() {
            let names = added.join(" and ");
            let topics = [topics.clone(), added.clone()].concat();
            offer(&format!("check {names} too"), Registration { topics, ..registration.clone() });
            let ignored_topics = [ignored_topics.clone(), added].concat();
            offer(
                &format!("leave {names} unchecked"),
                Registration { ignored_topics, ..registration.clone() },
            );
        }
    }
}
