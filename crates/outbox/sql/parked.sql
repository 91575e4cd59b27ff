-- Lists the rows that cannot be sent, oldest first. `behind` counts the later rows of the same aggregate that are
-- waiting for the listed row.
-- $1 and $2: the range of ids. $3: the row limit.
-- If a row was parked as unreadable, its aggregate id and topic are escaped, because they may not be valid UTF-8. The
-- aggregate id is not escaped if the row has an entry in outbox_blocked, because that table contains only readable
-- aggregate ids.
select o.id,
       case when unreadable and b.aggregate_id is null
            then encode(convert_to(o.aggregate_id, 'SQL_ASCII'), 'escape') else o.aggregate_id end as aggregate_id,
       case when unreadable then encode(convert_to(o.topic, 'SQL_ASCII'), 'escape') else o.topic end as topic,
       case when unreadable then 'unknown' else coalesce(o.event_type, o.payload ->> 'type', 'unknown') end as event_type,
       o.parked_at is not null as parked, coalesce(b.reason, o.last_error, '') as reason, o.attempts::integer as attempts,
       (extract(epoch from clock_timestamp() - coalesce(b.since, o.parked_at)) * 1000)::bigint as age_ms,
       (select count(*) from outbox w
         where b.aggregate_id is not null and w.aggregate_id = o.aggregate_id and w.held and w.id <> o.id) as behind,
       o.created_at, b.aggregate_id is not null as blocks_aggregate
  from (select id, created_at from outbox where parked_at is not null
        union
        select outbox_id, created_at from outbox_blocked) as head
  join outbox o on o.id = head.id and o.created_at = head.created_at
  left join outbox_blocked b on b.outbox_id = o.id and b.created_at = o.created_at
 cross join starts_with(o.last_error, 'the row cannot be read') as unreadable
 where o.id between $1 and $2
 order by o.id
 limit $3
