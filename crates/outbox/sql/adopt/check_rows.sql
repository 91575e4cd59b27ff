-- Describes up to ten rows of the old table that Brew's outbox table would reject.
select format('row %s has %s', id, problem)
  from outbox,
       lateral (select case
           when num_nulls(aggregate_id, topic, payload, created_at) > 0 then 'a null outside published_at'
           when id < 1 then 'an id below 1'
           when created_at < '2000-01-01' or created_at >= '3000-01-01'
               then 'a created_at outside the years 2000 to 2999'
           when octet_length(aggregate_id) + octet_length(topic) > 2400
               then 'an aggregate_id and topic of over 2400 bytes'
           when published_at is null and (least(pg_column_size(payload #> '{}'), octet_length(payload::text)) > 950000
                                          or octet_length(payload::text) > 5000000)
               then 'a payload of over 950000 bytes'
           end) found (problem)
 where problem is not null
 limit 10
