//! The records of one partition that have been read, and whose offsets are not stored yet.

use std::{collections::VecDeque, ops::Range};

use uuid::Uuid;

pub(crate) struct Window {
    pub(crate) stored_offset: i64,
    /// The offset after the last record or transaction marker that was read.
    pub(crate) next_offset: i64,
    records: VecDeque<Record>,
}

struct Record {
    offset: i64,
    id: Option<Uuid>,
    is_finished: bool,
}

impl Window {
    pub(super) fn starting_at(offset: i64) -> Self {
        Self { stored_offset: offset, next_offset: offset, records: VecDeque::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn add(&mut self, offset: i64, id: Option<Uuid>) {
        self.records.push_back(Record { offset, id, is_finished: false });
        self.next_offset = offset + 1;
    }

    pub(super) fn finish(&mut self, offset: i64) {
        if let Ok(index) = self.records.binary_search_by_key(&offset, |record| record.offset) {
            self.records[index].is_finished = true;
        }
    }

    /// Moves the stored offset up to the first unfinished record. Adds the ids that it passes to `passed`.
    pub(super) fn advance(&mut self, passed: &mut Vec<Uuid>) -> Range<i64> {
        let finished = self.records.iter().take_while(|record| record.is_finished).count();
        passed.extend(self.records.drain(..finished).filter_map(|record| record.id));
        self.records.shrink_to(2 * self.records.len());

        let end = self.records.front().map_or(self.next_offset, |record| record.offset);
        std::mem::replace(&mut self.stored_offset, end)..end
    }
}
