-- Stores the watermark $1 for other sessions. Does nothing if ids may have been reused since it was computed, that is,
-- if $2 is no longer the `generation` that observe_ids.sql returns.
update outbox_bound
   set low = $1
 where low < $1
   and $2 = life + (date_part('epoch', greatest(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()))
                     * 1000000)::bigint
