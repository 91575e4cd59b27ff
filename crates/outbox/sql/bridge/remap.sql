-- Retries the source rows that the bridge $1 failed to map. If the mapping now succeeds, the row is requeued. The rows
-- keep their outbox ids, and thus their order. The caller must have locked every shard, and must unblock the returned
-- aggregates.
with unmapped as materialized (
    select id, created_at, payload #>> '{{}}' as source
      from outbox
     where topic = '(unmapped)' and headers ->> 'outbox-bridge' = $1 and discarded_at is null
       -- These conditions let Postgres use indexes, instead of scanning all published rows.
       and (parked_at is not null or held or id > (select low from outbox_bound)
            or id = any (array(select id from outbox_recalled)))),
mapped as (
    update outbox o
       set aggregate_id = brew_key, topic = brew_topic, payload = brew_payload, event_id = brew_event_id,
           event_type = brew_event_type, headers = brew_headers, parked_at = null, held = false
      from unmapped, {function}_map_saved(unmapped.source)
     where (o.id, o.created_at) = (unmapped.id, unmapped.created_at) and brew_topic <> '(unmapped)'
    returning o.shard, o.id, o.created_at, o.aggregate_id),
-- Requeued rows are sent before all others. To keep each aggregate in order, requeue its other pending rows too.
requeued as (
    insert into outbox_recalled (shard, id, created_at)
    select shard, id, created_at from mapped
     union all
    select shard, id, created_at from outbox
     where id > (select low from outbox_bound) and aggregate_id in (select aggregate_id from mapped)
       and published_at is null and parked_at is null and discarded_at is null and not held
       and (id, created_at) not in (select id, created_at from mapped)
        on conflict do nothing),
-- A row whose key has changed may have moved to another shard.
moved as (
    delete from outbox_recalled r using mapped
     where (r.id, r.created_at) = (mapped.id, mapped.created_at) and r.shard <> mapped.shard),
-- Increment the shards' `epoch`, which makes the CDC leader query the table for pending rows.
announced as (
    update outbox_shard set epoch = epoch + 1 where shard in (select shard from mapped))
select (select count(*) from mapped) as remapped,
       array(select b.aggregate_id from outbox_blocked b
               join mapped on (b.outbox_id, b.created_at) = (mapped.id, mapped.created_at)) as unblocked
