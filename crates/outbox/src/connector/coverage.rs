//! Decides whether the publication can have omitted a row between two readings of the catalog.
//!
//! A **leaf** is a table or partition that stores rows. An **entry** is a catalog row that puts it in the publication.
//! A catalog row is **settled** if it is older than all unread WAL.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::not_ready;
use crate::{Error, quote::shell_word};

/// The result of `catalog.sql`.
#[derive(Deserialize)]
pub(super) struct Catalog {
    /// The OIDs of the captured tables.
    pub(super) tables: Vec<u32>,
    pub(super) has_list: bool,
    pub(super) cluster: i64,
    pub(super) publication_version: String,
    publication: Publication,
    pub(super) has_inserts: bool,
    is_settled: bool,
    pub(super) leaves: Vec<Leaf>,
}

/// Only the name is set if the publication does not exist.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Publication {
    name: String,
    id: Option<u32>,
    /// The row's `xmin`, which reveals even a change that was undone.
    version: Option<String>,
    owner: Option<u32>,
    options: String,
}

#[derive(Deserialize)]
pub(super) struct Leaf {
    id: u32,
    /// The OIDs from the root of its partition tree down to the leaf.
    path: Vec<u32>,
    pub(super) name: String,
    root_name: String,
    entries: Vec<Entry>,
    omission: Option<Omission>,
    /// Whether it has never had a row.
    is_unused: bool,
}

#[derive(Deserialize)]
struct Entry {
    id: u32,
    is_settled: bool,
    /// Whether it has a row filter or a column list.
    is_filtered: bool,
    has_row_filter: bool,
    /// `None` if writers could reach the leaf before this entry existed.
    timing: Option<Timing>,
}

/// When an entry was added, compared with the transaction that created, renamed or attached its leaf.
#[derive(Clone, Copy, PartialEq, Deserialize)]
enum Timing {
    BeforeName,
    WithName,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
enum Omission {
    Unlogged,
    Unpublished,
    Unlisted,
}

/// Why rows can be missing.
pub(super) struct Cause {
    pub(super) what: String,
    /// What an operator must do before accepting the gap.
    pub(super) fix: Option<String>,
}

/// The result of [`Coverage::check`].
pub(super) struct Checked {
    pub(super) coverage: Coverage,
    pub(super) causes: Vec<Cause>,
}

/// The leaves that may stay outside the publication from now on.
#[derive(Clone, Copy)]
pub(super) enum Ignorable<'a> {
    /// The leaves that are not known to get events. At a takeover, the connector did not get their rows either.
    Unexpected,
    /// The listed leaves, and the leaves of the listed partitioned tables.
    Named(&'a [String]),
}

/// What the last check found. The keys are OIDs, unless they are names.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    publication: Publication,
    /// An entry with a row filter is listed only once it is accepted.
    entries: BTreeSet<u32>,
    /// The root of each leaf whose rows the slot gets.
    delivered: BTreeMap<u32, u32>,
    /// The root of each leaf that gets no events, and so may leave the publication.
    ignored: BTreeMap<u32, u32>,
    /// The root that writers last reached by each name. A table that takes such a name replaces that root.
    names: BTreeMap<String, u32>,
}

impl Coverage {
    /// Returns the previous publication, if the file names another that may not cover the unread WAL.
    pub(super) fn abandoned_publication(&self, catalog: &Catalog) -> Option<&str> {
        let name = self.publication.name.as_str();
        (name != catalog.publication.name && !catalog.is_settled).then_some(name)
    }

    /// Returns the coverage of `catalog`, and the reasons why rows can be missing. Fails if the slot has rows that
    /// reading on would discard.
    pub(super) fn check(&self, catalog: &Catalog) -> Result<Checked, Cause> {
        let mut next = self.follow(catalog);
        for entry in catalog.leaves.iter().flat_map(|leaf| self.new_filters(leaf)) {
            next.entries.remove(&entry.id);
        }

        let mut causes = Vec::new();
        for leaf in catalog.leaves.iter().filter(|leaf| !next.ignored.contains_key(&leaf.id)) {
            match leaf.require_delivery() {
                Err(cause) if self.is_active(leaf) && leaf.omission == Some(Omission::Unlisted) => {
                    return Err(cause);
                }
                Err(cause) if self.is_active(leaf) => causes.push(cause),
                _ if self.has_always_delivered(leaf, &next) => {}
                _ => causes
                    .push(self.require_no_new_filter(leaf).err().unwrap_or_else(|| leaf.changed_entry())),
            }
        }

        // A cause that concerns the whole publication also explains the changes of its leaves.
        if let Err(cause) = catalog.require_inserts() {
            causes = vec![cause];
        } else if self.publication != catalog.publication && !catalog.is_settled {
            causes.retain(|cause| cause.fix.is_some());
            causes.insert(0, catalog.changed_publication());
        }

        // The previous publication may still deliver the rows that this one omits.
        if self.publication.name != catalog.publication.name && !causes.is_empty() {
            return Err(causes.remove(0));
        }
        Ok(Checked { coverage: next.without_returned(self), causes })
    }

    /// Returns the coverage of `catalog`, whatever was missed so far. Fails if events would still be missed.
    pub(super) fn accept(&self, catalog: &Catalog, ignorable: Ignorable<'_>) -> Result<Self, Error> {
        catalog.require_flow()?;

        let mut next = self.follow(catalog);
        for leaf in catalog.leaves.iter().filter(|leaf| self.is_active(leaf)) {
            let may_ignore = match ignorable {
                Ignorable::Unexpected => !next.expects_events(leaf),
                Ignorable::Named(names) => leaf.is_among(names),
            };
            if may_ignore && !leaf.is_delivered() {
                next.ignored.insert(leaf.id, leaf.root());
            } else if !next.ignored.contains_key(&leaf.id) {
                leaf.require_delivery()?;
            }
        }

        // At a takeover, the connector had the same filters.
        if let Ignorable::Named(names) = ignorable {
            let needs_rows = |leaf: &&Leaf| !next.ignored.contains_key(&leaf.id) && !leaf.is_among(names);
            catalog.leaves.iter().filter(needs_rows).try_for_each(|leaf| self.require_no_new_filter(leaf))?;
        }
        Ok(next.without_returned(self))
    }

    fn new_filters<'l>(&self, leaf: &'l Leaf) -> impl Iterator<Item = &'l Entry> {
        leaf.entries.iter().filter(|entry| entry.has_row_filter && !self.entries.contains(&entry.id))
    }

    fn require_no_new_filter(&self, leaf: &Leaf) -> Result<(), Cause> {
        if self.new_filters(leaf).next().is_none() {
            return Ok(());
        }

        let name = shell_word(&leaf.root_name);
        let fix = format!(
            "remove the filter; if the rows that it omits are no events, accept its gap with --table {name}"
        );
        Err(Cause::new(leaf.describe_filter(), &fix))
    }

    /// Applies the detaches and swaps since the last check.
    fn follow(&self, catalog: &Catalog) -> Self {
        let delivered = || catalog.leaves.iter().filter(|leaf| leaf.is_delivered());
        let mut next = Self {
            publication: catalog.publication.clone(),
            entries: delivered().flat_map(|leaf| &leaf.entries).map(|entry| entry.id).collect(),
            delivered: delivered().map(|leaf| (leaf.id, leaf.root())).collect(),
            ignored: BTreeMap::new(),
            names: self.names.clone(),
        };

        let predecessor = |leaf: &Leaf| self.names.get(&leaf.root_name).filter(|root| **root != leaf.root());
        let replaced: BTreeSet<&u32> = catalog.leaves.iter().filter_map(predecessor).collect();
        for leaf in &catalog.leaves {
            let root = leaf.root();
            let old_root = self.delivered.get(&leaf.id);
            let is_detached = old_root.is_some_and(|old| !leaf.path.contains(old))
                && !self.names.contains_key(&leaf.root_name);
            let is_copy = !catalog.has_list && old_root.is_none() && !next.expects_events(leaf);

            if predecessor(leaf).is_some() {
                next.names.retain(|_, named| *named != root);
                next.names.insert(leaf.root_name.clone(), root);
            } else if is_detached
                || is_copy
                || replaced.contains(&root)
                || self.ignored.get(&leaf.id) == Some(&root)
            {
                next.ignored.insert(leaf.id, root);
            } else if leaf.is_delivered() && !next.names.values().any(|named| *named == root) {
                next.names.insert(leaf.root_name.clone(), root);
            }
        }
        next
    }

    /// An ignored leaf that joins the publication gets events from then on.
    fn without_returned(mut self, previous: &Self) -> Self {
        self.ignored.retain(|id, _| previous.delivered.contains_key(id) || !self.delivered.contains_key(id));
        self
    }

    /// Whether `leaf` can have had events since the last check.
    fn is_active(&self, leaf: &Leaf) -> bool {
        !leaf.is_unused || self.delivered.contains_key(&leaf.id)
    }

    fn expects_events(&self, leaf: &Leaf) -> bool {
        let root = leaf.root();
        self.names.contains_key(&leaf.root_name)
            || self.names.values().any(|named| *named == root)
            || self.delivers(root)
    }

    fn has_always_delivered(&self, leaf: &Leaf, next: &Self) -> bool {
        let is_known = |entry: &Entry| self.entries.contains(&entry.id);
        if leaf.entries.iter().any(|entry| entry.is_filtered && !is_known(entry)) {
            return false;
        }
        if leaf.entries.iter().any(|entry| is_known(entry) || entry.is_settled) {
            return true;
        }

        let has = |timing| leaf.entries.iter().any(|entry| entry.timing == Some(timing));
        match self.delivered.get(&leaf.id) {
            Some(root) if *root == leaf.root() => false,
            _ if has(Timing::WithName) => true,
            // `SET TABLE` before a swap removes the table that writers still use.
            _ if has(Timing::BeforeName) => {
                self.names.get(&leaf.root_name).is_none_or(|old| next.delivers(*old))
            }
            _ => leaf.is_unused,
        }
    }

    fn delivers(&self, root: u32) -> bool {
        self.delivered.values().any(|delivered| *delivered == root)
    }
}

impl Catalog {
    pub(super) fn at_takeover(&self) -> Result<Coverage, Error> {
        Coverage::default().accept(self, Ignorable::Unexpected)
    }

    /// The coverage for a state that has none, but whose publication is known to be unchanged.
    pub(super) fn as_unchanged(&self) -> Coverage {
        Coverage::default().follow(self)
    }

    pub(super) fn delivered_tables(&self) -> Vec<u32> {
        let delivered = self.leaves.iter().filter(|leaf| leaf.is_delivered());
        let paths: BTreeSet<&u32> = delivered.flat_map(|leaf| &leaf.path).collect();
        self.tables.iter().filter(|id| paths.contains(id)).copied().collect()
    }

    /// Fails if no new event could arrive.
    pub(super) fn require_flow(&self) -> Result<(), Error> {
        self.require_inserts()?;
        self.require_tables()
    }

    /// Fails unless a captured table is in the publication. The publication itself may be missing.
    pub(super) fn require_tables(&self) -> Result<(), Error> {
        self.require_captured()?;
        match self.leaves.last() {
            Some(leaf) if self.has_inserts && !self.leaves.iter().any(Leaf::is_delivered) => {
                Ok(leaf.require_delivery()?)
            }
            _ => Ok(()),
        }
    }

    /// Fails if the stream would discard every row.
    pub(super) fn require_captured(&self) -> Result<(), Error> {
        match self.tables.is_empty() {
            true => {
                Err(not_ready("the connector captures no table", "create it, or correct table.include.list"))
            }
            false => Ok(()),
        }
    }

    /// The message includes the transaction id, so that an operator can distinguish two changes.
    fn changed_publication(&self) -> Cause {
        let Publication { name, version, .. } = &self.publication;
        format!(
            "the publication {name} has changed in transaction {}",
            version.as_deref().unwrap_or_default()
        )
        .into()
    }

    fn require_inserts(&self) -> Result<(), Cause> {
        let cause =
            |what, fix| Err(Cause::new(format!("the publication {} {what}", self.publication.name), fix));
        match self.publication.id {
            None => cause("does not exist", "create it"),
            Some(_) if !self.has_inserts => cause("omits inserts", "add insert to its option publish"),
            Some(_) => Ok(()),
        }
    }
}

impl Leaf {
    pub(super) fn has_row_filter(&self) -> bool {
        self.entries.iter().any(|entry| entry.has_row_filter)
    }

    pub(super) fn describe_filter(&self) -> String {
        format!("the publication has a row filter on the table {}", self.root_name)
    }

    fn is_among(&self, names: &[String]) -> bool {
        names.contains(&self.name) || names.contains(&self.root_name)
    }

    fn changed_entry(&self) -> Cause {
        let oids: Vec<u32> = self.entries.iter().map(|entry| entry.id).collect();
        format!("the publication's entry for the table {} has changed to the OID {oids:?}", self.name).into()
    }

    fn require_delivery(&self) -> Result<(), Cause> {
        let removal = if self.path.len() > 1 { "detach it" } else { "add it to table.exclude.list" };
        let cause = |what, fix| {
            let name = shell_word(&self.name);
            let fix =
                format!("{fix}; if it gets no events, {removal}, or accept its gap with --table {name}");
            Err(Cause::new(format!("the table {} {what}", self.name), &fix))
        };
        match self.omission {
            None => Ok(()),
            Some(Omission::Unlogged) => cause("writes no WAL", "make it a logged table"),
            Some(Omission::Unpublished) => cause("is not in the publication", "add it to the publication"),
            Some(Omission::Unlisted) => cause(
                "is published under a name that table.include.list does not match",
                "add that name to the list",
            ),
        }
    }

    pub(super) fn is_delivered(&self) -> bool {
        self.omission.is_none()
    }

    fn root(&self) -> u32 {
        self.path.first().copied().unwrap_or(self.id)
    }
}

impl Cause {
    fn new(what: String, fix: &str) -> Self {
        Self { what, fix: Some(fix.to_owned()) }
    }
}

impl From<String> for Cause {
    fn from(what: String) -> Self {
        Self { what, fix: None }
    }
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Self {
        not_ready(cause.what, cause.fix.unwrap_or_default())
    }
}
