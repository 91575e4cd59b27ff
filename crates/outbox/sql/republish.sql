-- Makes published rows pending again, and adds them to outbox_recalled, because publishers would otherwise skip such
-- old ids. Records the operator's decision, and returns the number of rows. The caller must have locked every shard.
-- $1: topic, $2: aggregate, $3 and $4: the range of created_at, $5: ids, $6 and $7: the range of published_at.
-- A null parameter matches every row. $8: the operator's name, $9: the reason.
with pending as (
    update outbox
       set published_at = null
     where ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2)
       and ($3::timestamptz is null or created_at >= $3) and ($4::timestamptz is null or created_at < $4)
       and ($5::bigint[] is null or id = any ($5))
       and published_at >= coalesce($6::timestamptz, '-infinity')
       and published_at < coalesce($7::timestamptz, 'infinity')
    returning shard, id, created_at),
requeued as (
    insert into outbox_recalled (shard, id, created_at) select shard, id, created_at from pending on conflict do nothing),
-- Increment the shards' `epoch`, which makes the CDC leader query the table for pending rows.
announced as (
    update outbox_shard set epoch = epoch + 1 where shard in (select shard from pending)),
recorded as (
    insert into outbox_decisions (action, aggregate_id, by_whom, why, detail)
    select 'republish', $2, $8, $9,
           jsonb_strip_nulls(jsonb_build_object('rows', count(*), 'topic', $1, 'since', $3, 'until', $4, 'ids', $5,
                                                'published_since', $6, 'published_until', $7))::text
      from pending)
select count(*) from pending
