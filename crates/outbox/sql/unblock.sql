-- Unblocks the aggregates $1. The caller must have locked their shards. A trigger on outbox_blocked requeues the rows
-- that were held behind the rejected row.
with unblocked as (
    delete from outbox_blocked where aggregate_id = any ($1::text[]) returning aggregate_id, shard),
announced as (
    update outbox_shard s set epoch = s.epoch + 1 where s.shard in (select shard from unblocked))
update outbox o
   set held = false
  from unblocked
 where o.aggregate_id = unblocked.aggregate_id
   and o.held
