//! Retains the unsaved state of the events of revoked key queues, until those events are read again.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::{
    key_queues::WINDOW,
    retry::{History, Schedule},
};

const MAX_EVENTS: usize = 2 * WINDOW.events;

pub(super) struct Failed {
    pub(super) history: History,
    pub(super) schedule: Schedule,
}

#[derive(Default)]
pub(super) struct Carryover {
    /// The events for which a request may still commit.
    interrupted: BTreeSet<Uuid>,
    /// The failures in the latest changes.
    saving: BTreeMap<Uuid, Failed>,
    /// The failures in changes that did not commit. Such an event is stored without another request, or a full disk
    /// would repeat its effects and dead letters without end.
    unsaved: BTreeMap<Uuid, Failed>,
}

impl Carryover {
    pub(super) fn add_interrupted(&mut self, id: Uuid) {
        self.interrupted.insert(id);
        if self.interrupted.len() > MAX_EVENTS {
            self.interrupted.pop_first();
        }
    }

    pub(super) fn take_interrupted(&mut self, id: Uuid) -> bool {
        self.interrupted.remove(&id)
    }

    pub(super) fn start_save(&mut self) {
        self.saving.clear();
    }

    pub(super) fn add_to_save(&mut self, id: Uuid, failed: Failed) {
        self.saving.insert(id, failed);
    }

    pub(super) fn fail_save(&mut self) {
        self.unsaved.append(&mut self.saving);
        while self.unsaved.len() > MAX_EVENTS {
            self.unsaved.pop_first();
        }
    }

    pub(super) fn take_unsaved(&mut self, id: Uuid) -> Option<Failed> {
        self.unsaved.remove(&id)
    }
}
