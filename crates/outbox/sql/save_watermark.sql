-- Stores the watermark $1 so that other sessions can use it. Sessions search for pending rows above this id. $2 is the
-- `generation` that observe_ids.sql returned when the watermark was computed. If the generation has changed since then,
-- row ids may have been reused, so nothing is stored.
update outbox_bound
   set low = $1
 where low < $1
   and $2 = life + (:incarnation) + 'outbox_id_seq'::regclass::oid::bigint
