-- Stores the id $4 of topic $3 beside the offsets of consumer $1 in group $2. Returns a row if it was recreated.
-- A row without an id only gets the id, if it is one of the caller's partitions $5. A row with another id shows that
-- the topic was recreated. Then every partition starts again, also one that the new topic lacks.
with outdated as (
    select exists (select from inbox_offsets
                    where (consumer, consumer_group, topic) = ($1::text, $2::text, $3::text) and topic_id <> $4::uuid)
           as is_recreated),
changed as (
    update inbox_offsets
       set topic_id = $4,
           next_offset = case when is_recreated then 0 else next_offset end,
           generation = case when is_recreated then greatest(now(), generation + interval '1 microsecond')
                             else generation end,
           gap = case when is_recreated then left(concat_ws('; ', gap, $6::text), 1000) else gap end,
           gap_end = case when is_recreated then 0 else gap_end end
      from outdated
     where (consumer, consumer_group, topic) = ($1, $2, $3) and topic_id is distinct from $4
       and (is_recreated or partition = any ($5::integer[]))
    returning is_recreated)
select from changed where is_recreated limit 1
