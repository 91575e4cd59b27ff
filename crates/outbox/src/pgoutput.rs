//! Parses pgoutput's Relation and Insert messages. See "Logical Replication Message Formats" in the Postgres manual.

use std::{collections::HashMap, ops::Range};

use bytes::{Buf, Bytes};
use serde::{Serialize, Serializer};
use time::{OffsetDateTime, macros::datetime};

use crate::Error;

/// Postgres encodes a timestamp as the microseconds since this time.
pub(crate) const POSTGRES_EPOCH: OffsetDateTime = datetime!(2000-01-01 00:00 UTC);

/// The formats of a value in an Insert message.
pub(crate) const BINARY: u8 = b'b';
pub(crate) const TEXT: u8 = b't';

/// A table as it was when the following rows were inserted. The names are in the stream's encoding.
#[derive(Clone, Serialize)]
pub(crate) struct Relation {
    pub(crate) id: u32,
    #[serde(serialize_with = "as_text")]
    schema: Vec<u8>,
    #[serde(serialize_with = "as_text")]
    pub(crate) name: Vec<u8>,
    pub(crate) columns: Vec<Attribute>,
}

#[derive(Clone, Serialize)]
pub(crate) struct Attribute {
    #[serde(serialize_with = "as_text")]
    pub(crate) name: Vec<u8>,
    type_id: u32,
    type_modifier: i32,
}

impl Relation {
    pub(crate) fn parse(data: &Bytes) -> Result<Self, Error> {
        Self::read(&mut data.clone()).ok_or(Error::Decode("malformed Relation message"))
    }

    pub(crate) fn names(&mut self) -> Vec<&mut Vec<u8>> {
        let columns = self.columns.iter_mut().map(|column| &mut column.name);
        columns.chain([&mut self.schema, &mut self.name]).collect()
    }

    fn read(rest: &mut Bytes) -> Option<Self> {
        let _kind = rest.try_get_u8().ok()?;
        let id = rest.try_get_u32().ok()?;
        let schema = c_string(rest)?;
        let name = c_string(rest)?;
        let _replica_identity = rest.try_get_u8().ok()?;
        let count = rest.try_get_u16().ok()?;
        let columns = (0..count).map(|_| {
            let _flags = rest.try_get_u8().ok()?;
            Some(Attribute {
                name: c_string(rest)?,
                type_id: rest.try_get_u32().ok()?,
                type_modifier: rest.try_get_i32().ok()?,
            })
        });
        Some(Self { id, schema, name, columns: columns.collect::<Option<_>>()? })
    }
}

/// Returns the entry of `tables` for an Insert message's relation id.
pub(crate) fn table_of<'t, T>(data: &Bytes, tables: &'t HashMap<u32, T>) -> Result<&'t T, Error> {
    relation_id(data).and_then(|id| tables.get(&id)).ok_or(Error::Decode("an insert into an unknown table"))
}

/// Reads the relation id of an Insert message.
pub(crate) fn relation_id(data: &Bytes) -> Option<u32> {
    data.get(1..5)?.try_into().ok().map(u32::from_be_bytes)
}

/// Returns the byte range of each value in an Insert message. A null value has no range. `format` must be the format
/// that the connection has requested.
pub(crate) fn value_ranges(data: &Bytes, count: usize, format: u8) -> Option<Vec<Option<Range<usize>>>> {
    let mut rest = data.get(5..)?;
    if rest.try_get_u8().ok()? != b'N' || usize::from(rest.try_get_u16().ok()?) != count {
        return None;
    }
    let mut values = Vec::with_capacity(count);
    for _ in 0..count {
        values.push(match rest.try_get_u8().ok()? {
            b'n' => None,
            kind if kind == format => {
                let length = usize::try_from(rest.try_get_u32().ok()?).ok()?;
                let start = data.len() - rest.len();
                rest = rest.get(length..)?;
                Some(start..start + length)
            }
            // An insert has no unchanged TOAST values.
            _ => return None,
        });
    }
    Some(values)
}

/// Reads a null-terminated string.
fn c_string(rest: &mut Bytes) -> Option<Vec<u8>> {
    let end = rest.iter().position(|byte| *byte == 0)?;
    let text = rest.split_to(end).to_vec();
    rest.advance(1);
    Some(text)
}

fn as_text<S: Serializer>(name: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&String::from_utf8_lossy(name))
}
