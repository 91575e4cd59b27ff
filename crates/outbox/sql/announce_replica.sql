-- Records that replica $1, named $2, is alive and has published $3 more rows. Removes the replicas whose rows have not
-- been updated for ten minutes.
with expired as (
    delete from outbox_replicas
     where id in (select id from outbox_replicas
                   where id <> $1 and seen_at < now() - interval '10 minutes'
                     for update skip locked))
insert into outbox_replicas as replica (id, name, recent_rows, knows_layouts) values ($1, $2, $3, true)
    on conflict (id) do update
   set seen_at = excluded.seen_at,
       recent_rows = excluded.recent_rows + trunc(
           replica.recent_rows * 0.5 ^ least(abs(extract(epoch from excluded.seen_at - replica.seen_at)) / 30, 30), 3)
