//! Fuzzes the decoder for `pgoutput` replication messages. The total length of a decoded row's fields must be less than
//! the length of its Insert message. The input has three parts: a length byte, a Relation message of that length, and
//! an Insert message.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let [length, messages @ ..] = data
        && let Some((relation, insert)) = messages.split_at_checked(usize::from(*length))
        && let Some(change) = outbox::cdc::decode_pair(relation, insert)
    {
        let row = change.row();
        assert!(row.aggregate_id.len() + row.topic.len() + row.payload.len() < insert.len());
    }
});
