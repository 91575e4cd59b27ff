//! Parses the values of `--database`, and assigns each consumer to a database.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, ensure};

use super::{
    Args,
    addresses::APPLICATION,
    handler::{Handler, Reader},
};
use crate::arguments::topic_name;

/// Postgres truncates a longer name.
const MAX_NAME_LENGTH: usize = 63;
const SERVER_DATABASES: [&str; 3] = ["postgres", "template0", "template1"];

/// A service's database, and the consumers whose inbox it holds.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) database: String,
    consumers: Vec<String>,
}

impl Service {
    /// Parses `NAME[:CONSUMER,...]`.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let (name, consumers) = text.split_once(':').unwrap_or((text, text));

        // The name becomes part of variables, in which two underscores separate the publisher's settings.
        let is_word =
            |word: &str| !word.is_empty() && word.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9'));
        ensure!(
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.len() <= MAX_NAME_LENGTH
                && name.split('_').all(is_word),
            "for the name, use up to {MAX_NAME_LENGTH} lower-case letters, digits and single underscores, and start \
             with a letter"
        );
        ensure!(!SERVER_DATABASES.contains(&name), "{name} belongs to Postgres; use another name");

        let consumers = consumers.split(',').map(topic_name).collect::<Result<_, _>>();
        let consumers = consumers.map_err(|rule| anyhow!("for a consumer, {rule}"))?;
        Ok(Self { database: name.to_owned(), consumers })
    }
}

/// The databases and the consumers that the command line names.
pub(super) struct Plan {
    /// Empty without `--database`. One database then has every consumer.
    pub(super) services: Vec<Service>,
    pub(super) handlers: Vec<Handler>,
    pub(super) watched: Vec<Reader>,
}

impl Plan {
    pub(super) fn new(args: &Args) -> anyhow::Result<Self> {
        let handlers = Handler::parse_all(&args.handler, &args.topic)?;
        let watched = args.watch.iter().map(|value| Reader::parse(value, &args.topic));
        let watched: Vec<Reader> = watched.collect::<anyhow::Result<_>>().context("--watch")?;
        ensure!(
            watched.iter().all(|reader| handlers.iter().all(|handler| handler.consumer != reader.consumer)),
            "--watch: a consumer with a --handler needs no watch"
        );

        let plan = Self { services: args.database.clone(), handlers, watched };
        plan.check_services()?;
        Ok(plan)
    }

    /// No consumer has a default database, because the wrong inbox would give it every event again.
    fn check_services(&self) -> anyhow::Result<()> {
        let Some(first) = self.services.first() else { return Ok(()) };

        let mut names = BTreeSet::new();
        let mut listed = BTreeSet::new();
        for Service { database, consumers } in &self.services {
            ensure!(names.insert(database), "--database {database} is given twice");
            for consumer in consumers {
                ensure!(listed.insert(consumer), "--database: the consumer {consumer} is listed twice");
            }
        }

        for consumer in self.consumers() {
            ensure!(
                listed.contains(consumer),
                "the consumer {consumer} has no database; add it to one, as in --database {}:{},{consumer}, or \
                 put it in place of its old name after a rename",
                first.database,
                first.consumers.join(",")
            );
        }
        Ok(())
    }

    fn consumers(&self) -> impl Iterator<Item = &String> {
        let watched = self.watched.iter().map(|reader| &reader.consumer);
        self.handlers.iter().map(|handler| &handler.consumer).chain(watched)
    }

    /// The value of `CONSUMER_NAME`. Like `DATABASE_URL`, it belongs to the first database.
    pub(super) fn first_consumer(&self) -> &str {
        let listed = self.services.iter().flat_map(|service| &service.consumers);
        listed.chain(self.consumers()).next().map_or(APPLICATION, String::as_str)
    }

    /// Returns the name of the database that holds the inbox of `consumer`.
    pub(super) fn database_of(&self, consumer: &str) -> &str {
        let service = self.services.iter().find(|one| one.consumers.iter().any(|name| name == consumer));
        service.map_or(APPLICATION, |service| &service.database)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches};

    use super::*;

    fn plan(options: &str) -> anyhow::Result<Plan> {
        let words = ["dev", "--topic", "t"].into_iter().chain(options.split(' '));
        let matches = Args::augment_args(Command::new("dev")).try_get_matches_from(words)?;
        Plan::new(&Args::from_arg_matches(&matches)?)
    }

    #[test]
    fn consumer_is_in_the_database_that_lists_it_or_has_its_name() {
        let several =
            plan("--database a --database b_2:x,y --handler x=http://h --handler a=http://h --watch y")
                .unwrap();
        assert_eq!(["a", "x", "y"].map(|consumer| several.database_of(consumer)), ["a", "b_2", "b_2"]);
        assert_eq!(several.first_consumer(), "a");

        let single = plan("--watch y --handler x=http://h").unwrap();
        assert_eq!((single.database_of("y"), single.first_consumer()), ("app", "x"));
    }

    #[test]
    fn bad_database_option_is_explained() {
        for (options, cause) in [
            ("--database a --handler http://h", "as in --database a:a,app"),
            ("--database a:x --watch a", "the consumer a has no database"),
            ("--database a --database a:x", "a is given twice"),
            ("--database a --database b:a", "the consumer a is listed twice"),
            ("--database a:", "for a consumer"),
            ("--database postgres", "belongs to Postgres"),
            ("--database a-b", "for the name"),
            ("--database a__b", "for the name"),
            ("--database a_", "for the name"),
            ("--database 1a", "for the name"),
        ] {
            let error = plan(options).err().unwrap().to_string();
            assert!(error.contains(cause), "{options}: {error}");
        }
    }
}
