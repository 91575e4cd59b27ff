-- Returns whether the outbox is paused, its stamp, whether any aggregate is blocked, and which shards have requeued
-- rows. This query runs after lock_shards.sql and gets a new snapshot. It therefore sees everything that the previous
-- holders of the shard locks have committed.
select (select paused_at is not null from outbox_control) as paused,
       (select :stamp from outbox_control) as stamp,
       exists (select from outbox_blocked) as any_blocked,
       case when exists (select from outbox_recalled)
            then array(select s.shard
                         from outbox_shard s, lateral (select from outbox_recalled r where r.shard = s.shard limit 1) any_row)
            else '{}'
       end as requeued_shards
