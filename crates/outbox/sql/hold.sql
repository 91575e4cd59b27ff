-- Sets `held` on rows that must wait behind a rejected row of their aggregate. Fetches skip held rows. Takes the same
-- parameters as mark_published.sql.
update outbox
   set held = true
 where id = any ($1::bigint[])
   and created_at between $2 and $3
   and ((id, created_at) in (select * from unnest($1::bigint[], $4::timestamptz[]))) is true
   and published_at is null and discarded_at is null
