-- Stores the watermark $1 for other sessions. $2 is the `generation` that observe_ids.sql returned when the watermark
-- was computed. That value changes after a TRUNCATE, a restart or a failover. Ids may then have been reused, so nothing
-- is stored if it has changed.
update outbox_bound
   set low = $1
 where low < $1
   and $2 = life + (date_part('epoch', greatest(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()))
                     * 1000000)::bigint
