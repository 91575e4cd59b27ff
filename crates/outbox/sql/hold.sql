-- Holds the rows $1 of blocked aggregates, so that fetches skip them. $2 and $3: the range of their created_at.
update outbox
   set held = true
 where id = any ($1::bigint[])
   and created_at between $2 and $3
   and published_at is null and discarded_at is null
