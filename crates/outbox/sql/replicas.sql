-- Lists the replicas that were seen in the last $1 seconds. They are ordered by id, so that every replica sees the
-- same order.
select id, name, coalesce(recent_rows / nullif(sum(recent_rows) over (), 0), 0)::float8 as share,
       recent_rows::float8, extract(epoch from seen_at)::float8 as seen_at_s
  from outbox_replicas
 where seen_at > clock_timestamp() - make_interval(secs => $1)
 order by id
