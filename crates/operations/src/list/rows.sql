-- Reads at most $2 rows with ids up to $1, highest first, and returns the first $9 that match the filters: the
-- state ($3), topic ($4), type ($5), aggregate ($6) and range of creation times ($7 and $8). A null filter matches
-- every row. The text of an unreadable row is escaped or left out, because it may not be valid UTF-8.
-- An aggregate id that is in outbox_blocked is readable. The events $10 match any state.
select id, event_id, created_at, state, blocked_by, headers ? 'outbox-binary-content-type' as is_binary,
       case when published_at is not null then headers ->> 'id' end as id_header,
       case when unreadable and not exists (select from outbox_blocked b where b.aggregate_id = recent.aggregate_id)
            then encode(convert_to(aggregate_id, 'SQL_ASCII'), 'escape') else aggregate_id end as aggregate_id,
       case when unreadable then encode(convert_to(topic, 'SQL_ASCII'), 'escape') else topic end as topic,
       case when unreadable then 'unknown' else coalesce(event_type, payload ->> 'type', 'unknown') end as event_type,
       case when unreadable then '' else left(payload::text, 200) end as payload
  from (select o.*,
               case when published_at is null and parked_at is null and discarded_at is null
                    then (select b.outbox_id from outbox_blocked b
                           where b.aggregate_id = o.aggregate_id and b.outbox_id <> o.id) end as blocked_by
          from {candidates} o
         where id <= $1
         order by id desc
         limit $2) recent,
       lateral (select published_at is null and starts_with(last_error, 'the row cannot be read') as unreadable,
                       case when published_at is not null then 'published'
                            when parked_at is not null then 'parked'
                            when discarded_at is not null then 'discarded'
                            when blocked_by is not null then 'blocked'
                            when held then 'retrying'
                            else 'pending' end as state) derived
 where ($3::text is null or state = $3 or event_id = any ($10)) and ($4::text is null or topic = $4)
   and ($5::text is null or coalesce(event_type, payload ->> 'type', 'unknown') = $5)
   and ($6::text is null or aggregate_id = $6)
   and ($7::timestamptz is null or created_at >= $7) and ($8::timestamptz is null or created_at < $8)
 order by id desc
 limit $9
