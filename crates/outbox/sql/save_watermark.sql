-- Stores the watermark $1 so that other sessions can use it. Sessions search for pending rows above this id. $2 is the
-- `generation` that observe_ids.sql returned when the watermark was computed. If the generation has changed since then,
-- row ids may have been reused, so nothing is stored.
update outbox_bound
   set low = $1
 where low < $1
   and $2 = life + (date_part('epoch', greatest(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()))
                     * 1000000)::bigint
                + 'outbox_id_seq'::regclass::oid::bigint
                + (select oid::bigint from pg_database where datname = current_database())
