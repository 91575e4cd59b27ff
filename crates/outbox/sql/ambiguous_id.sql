-- Returns an id that matches more published rows than it occurs in the list $5.
-- $1: topic, $2: aggregate, $3 and $4: the range of published_at. A null parameter matches every row.
select id from outbox
 where published_at >= coalesce($3::timestamptz, '-infinity') and published_at < coalesce($4::timestamptz, 'infinity')
   and ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2) and id = any ($5::bigint[])
 group by id
having count(*) > cardinality(array_positions($5, id))
 limit 1
