-- Counts the selected rows.
-- $1: topic, $2: aggregate, $3 and $4: the range of created_at, $5: ids, $6 and $7: the range of published_at.
-- A null parameter matches every row.
select count(published_at) as published, count(*) - count(published_at) as unpublished,
       min(created_at) filter (where published_at is not null) as first_created
  from outbox
 where ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2)
   and ($3::timestamptz is null or created_at >= $3) and ($4::timestamptz is null or created_at < $4)
   and ($5::bigint[] is null or id = any ($5))
   and ($6::timestamptz is null or published_at >= $6) and ($7::timestamptz is null or published_at < $7)
