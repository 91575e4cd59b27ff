-- Deletes the hold of a dead letter of consumer $1, whose record was first published in topic $2 and partition $3 at
-- offset $4. $5 is its outbox id, if it has one, and $6 is its aggregate in UTF-8.
-- ../src/holds.rs explains the negative offsets and $7. The old and the new topic can each have a hold at $4, and a
-- redriven record that failed again can have another offset than its hold. The outbox id decides both cases.
delete from dead_letter_waits
 where consumer = $1 and topic = $2 and partition = $3
   and ($4::bigint in (record_offset, (record_offset % $7::bigint + $7) % $7) and (outbox_id = $5::bigint) is not false
        or record_offset < 0 and (outbox_id, aggregate_id) = ($5, inbox_text($6::bytea)))
