-- Marks the rows whose primary keys are the pairs in $1 and $4. An id alone is not unique after the sequence was set
-- back. $2 and $3 are the range of created_at, which selects the partitions. IS TRUE keeps the planner from turning the
-- hashed filter into a join. now() is the start of this transaction, and could precede created_at.
update outbox
   set published_at = clock_timestamp(), held = false
 where id = any ($1::bigint[])
   and created_at between $2 and $3
   and ((id, created_at) in (select * from unnest($1::bigint[], $4::timestamptz[]))) is true
   and published_at is null and parked_at is null and discarded_at is null
