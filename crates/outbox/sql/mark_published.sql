-- Sets published_at on the rows with the ids $1 and the created_at values $4. Both are needed, because ids repeat if
-- the sequence is set back. $2 and $3 are the range of created_at, which lets Postgres skip the other partitions.
-- IS TRUE makes the planner keep the IN condition as a hashed filter instead of turning it into a join.
-- published_at uses clock_timestamp(), because now() is the start of this transaction and could precede created_at.
update outbox
   set published_at = clock_timestamp(), held = false
 where id = any ($1::bigint[])
   and created_at between $2 and $3
   and ((id, created_at) in (select * from unnest($1::bigint[], $4::timestamptz[]))) is true
   and published_at is null and parked_at is null and discarded_at is null
