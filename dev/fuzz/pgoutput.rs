//! Fuzzes the decoder for `pgoutput` replication messages. A decoded row's fields must together be shorter than the
//! Insert message that they came from. The input is one byte with the length of a Relation message, then that Relation
//! message, and then an Insert message.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let [length, messages @ ..] = data
        && let Some((relation, insert)) = messages.split_at_checked(usize::from(*length))
        && let Some(change) = outbox::decode_pair(relation, insert)
    {
        let row = change.row();
        assert!(row.aggregate_id.len() + row.topic.len() + row.payload.len() < insert.len());
    }
});
