-- Returns an id that matches more published rows than it occurs in the list $5.
-- $1: topic, $2: aggregate, $3 and $4: the range of created_at, $5: ids, $6 and $7: the range of published_at.
-- A null parameter matches every row.
select id from outbox
 where ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2)
   and ($3::timestamptz is null or created_at >= $3) and ($4::timestamptz is null or created_at < $4)
   and id = any ($5::bigint[])
   and published_at >= coalesce($6::timestamptz, '-infinity') and published_at < coalesce($7::timestamptz, 'infinity')
 group by id
having count(*) > cardinality(array_positions($5, id))
 limit 1
