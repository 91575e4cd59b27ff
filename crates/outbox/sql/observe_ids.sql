-- Reads the row ids and transaction ids that are needed to advance the watermarks (src/claim/watermark.rs).
-- This query must run before its own transaction is assigned an id. Otherwise age() would count from that id instead of
-- from the next unassigned id.
-- The subqueries on outbox are uncorrelated, because Postgres may answer a correlated EXISTS by hashing the whole
-- table.
-- $1 and $2: the id and created_at of the newest row that this session has seen, or null.
with sequence as materialized (
    select case when is_called then last_value else last_value - 1 end as drawn,
           case when is_called then last_value end as last_value
      from outbox_id_seq)
select bound.low as stored_watermark,
       -- Sessions discard their watermarks when this value changes. It changes after a TRUNCATE, a Postgres restart, a
       -- failover or crash recovery. It also changes if the outbox or its database is created again. A publisher keeps
       -- its watermarks across connections, so it might not otherwise notice these events.
       bound.life + (:incarnation) + 'outbox_id_seq'::regclass::oid::bigint as generation,
       'outbox_id_seq'::regclass::oid as sequence_oid,
       sequence.last_value,
       newest.id as newest_id,
       newest.created_at as newest_created_at,
       pg_snapshot_xmin(snapshot)::text::bigint as oldest_xid,
       -- The snapshot's xmax is one past the last completed transaction. Adding its age gives the next unassigned
       -- transaction id.
       pg_snapshot_xmax(snapshot)::text::bigint + age(pg_snapshot_xmax(snapshot)::xid) as next_xid,
       -- Row id $1 counts as reused if the sequence is now below it, or if a newer row has the same id.
       sequence.drawn < $1::bigint
           or exists (select from outbox o where o.id = $1::bigint and o.created_at > $2::timestamptz)
           as newest_id_reused,
       (sequence.drawn < bound.low and bound.low > 0)
           or exists (select from outbox o
                       where o.id = (select low from outbox_bound) and o.id > 0
                         and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
                         and not exists (select from outbox_recalled r where r.shard = o.shard and r.id = o.id))
           as stored_id_reused,
       exists (select from pg_sequence where seqrelid = 'outbox_id_seq'::regclass and seqcache = 1 and seqincrement > 0)
           and exists (select from pg_attrdef
                        where adrelid = 'outbox'::regclass and adnum = 1
                          and pg_get_expr(adbin, 0) like '%pg_current_xact_id%outbox_id_seq%')
           as ids_ascend
  from outbox_bound bound
 cross join sequence
 cross join pg_current_snapshot() as snapshot
  left join (select o.id, o.created_at
               from outbox o
              where o.id <= (select drawn from sequence)
              order by o.id desc, o.created_at desc
              limit 1) newest on true
