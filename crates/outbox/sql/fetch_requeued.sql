-- Returns the primary keys of up to $2 requeued rows (listed in outbox_recalled) for each locked shard in $1.
select x.id, x.created_at, x.shard, false as loaded
  from unnest($1::smallint[]) as s(shard)
 cross join lateral (
       select o.id, o.created_at, o.shard
         from outbox_recalled r
         join outbox o on o.id = r.id and o.created_at = r.created_at
        where r.shard = s.shard
          and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
        order by r.shard, r.id
        limit $2::bigint) x
 order by x.shard, x.id
