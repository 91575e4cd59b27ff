//! The form in which a record passes between Kafka's client and a table.

/// A Kafka record's exact bytes. `None` stands for null.
#[derive(Debug, Clone, Default)]
pub struct RawRecord<'a> {
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value.
    pub value: Option<&'a [u8]>,
    /// The headers' names, in order.
    pub header_names: Vec<&'a [u8]>,
    /// The value for each of `header_names`.
    pub header_values: Vec<Option<&'a [u8]>>,
}
