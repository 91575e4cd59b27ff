//! The jobs that the store runs, and their results.

use std::{collections::BTreeMap, ops::Range, time::SystemTime};

use messaging::group::PartitionLog;

use crate::{
    event::Partition,
    rules::{
        Changes, Run, Share, Size, Standing, Ticket,
        position::{Gap, StoredOffsets},
    },
};

pub(crate) enum Job {
    Start(Vec<NewPartition>),
    Check(Vec<Ticket>),
    Save(Box<Save>),
}

pub(crate) enum Finished {
    Started(Vec<Started>),
    Checked { tickets: Vec<Ticket>, standings: Vec<Standing> },
    Saved(Saved),
}

pub(crate) struct NewPartition {
    pub(crate) name: Partition,
    pub(crate) log: PartitionLog,
    pub(crate) truncated_at: Option<i64>,
}

pub(crate) struct Started {
    pub(crate) name: Partition,
    pub(crate) offset: i64,
    pub(crate) generation: SystemTime,
}

/// Commits changes, and then loads due events.
pub(crate) struct Save {
    pub(crate) changes: Changes,
    pub(crate) partitions: Vec<ActivePartition>,
    pub(crate) loaded_rows: Vec<i64>,
    pub(crate) room: [Size; Share::ALL.len()],
    pub(crate) has_closed_gate: bool,
}

pub(crate) struct ActivePartition {
    pub(crate) name: Partition,
    pub(crate) generation: SystemTime,
    pub(crate) topic_size: i32,
    pub(crate) gap: Option<Gap>,
}

pub(crate) struct Saved {
    pub(crate) offsets: BTreeMap<Partition, Range<i64>>,
    /// The offsets of all members. They are read only while a gate is closed.
    pub(crate) all_offsets: Option<StoredOffsets>,
    pub(crate) due: Vec<Run>,
    pub(crate) limited: Limited,
    pub(crate) is_paused: bool,
    /// Whether the consumer has a [stop reason](inbox::changes::StopReason).
    pub(crate) must_stop: bool,
}

#[derive(PartialEq, Eq)]
pub(crate) struct Limited {
    /// The partitions that must not be read.
    pub(crate) paused: Vec<Partition>,
    /// How many of them need an operator. The others only have a backlog, which drains by itself.
    pub(crate) full: usize,
}
