-- Returns the id of the oldest open transaction that may have inserted into the outbox. If there is none, returns this
-- transaction's id. A writer takes RowExclusiveLock on the outbox before it gets a row id from the sequence. A
-- publisher takes the same lock to mark rows, but inserts none. The query recognises publishers by their lock on
-- outbox_shard, and ignores them.
-- pg_locks shows 32-bit transaction ids that wrap around, so the query compares them by their distance from this
-- transaction's id.
select coalesce(min(this.id - own.before) filter (where own.before < 2147483648), this.id) as oldest_xid
  from (select pg_current_xact_id()::text::bigint as id) this
  left join (pg_locks written
             cross join lateral (
                   select (this.id - id.transactionid::text::bigint) & 4294967295 as before
                     from pg_locks id
                    where id.virtualtransaction = written.virtualtransaction
                      and id.locktype = 'transactionid' and id.mode = 'ExclusiveLock') own)
    on written.locktype = 'relation'
   and written.mode = 'RowExclusiveLock'
   and written.database = (select oid from pg_database where datname = current_database())
   and written.relation in (select relid from pg_partition_tree('outbox'))
   and not exists (
       select from pg_locks claim
        where claim.virtualtransaction = written.virtualtransaction
          and claim.relation = 'outbox_shard'::regclass and claim.database = written.database
          and claim.mode = 'RowShareLock')
 group by this.id
