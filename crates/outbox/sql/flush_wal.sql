-- Returns the ids of the first $2 pending rows above the id $1. If there are any, a synchronous commit of this
-- transaction leaves every commit that this statement can see on disk (src/claim/durable.rs).
-- A commit flushes the WAL only if its transaction has an id and has written to the WAL. The row lock does both. It
-- conflicts with no update, and is skipped if the WAL is already flushed.
with pending as materialized (
    select array(select o.id
                   from outbox o
                  where o.id > $1::bigint
                    and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
                  order by o.id, o.created_at
                  limit $2::bigint) as ids)
select ids,
       case when cardinality(ids) = 0 then false
            -- Aurora refuses the WAL functions unless wal_level is logical.
            when case when to_regproc('aurora_version') is null
                      then pg_current_wal_insert_lsn() <= pg_current_wal_flush_lsn() end then false
            else exists (select from outbox_bound for key share)
       end as flushes
  from pending
