//! Items that only Brew's own crates use. They can change in any release.

pub use crate::connector::{
    Connector,
    event::{Data, Event, RawHeader, RawRecord, Router},
};
