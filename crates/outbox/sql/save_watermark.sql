-- Stores the watermark $1 for other sessions, unless the generation $2 (see observe_ids.sql) has ended.
update outbox_bound
   set low = $1
 where low < $1
   and $2 = life + (date_part('epoch', greatest(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()))
                     * 1000000)::bigint
