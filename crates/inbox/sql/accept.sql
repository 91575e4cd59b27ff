-- Records events as processed by consumer $4, and returns the events that were not recorded before.
-- The caller sorts the events, whose ids are in the arrays $1 to $3. Inserting them in sorted order prevents deadlocks
-- between batches.
-- ON CONFLICT names the primary key, so that the insert fails while that key is missing, for example during pg_restore.
insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
select e.outbox_id, e.source, e.event_id, $4::text
  from unnest($1::bigint[], $2::text[], $3::uuid[]) with ordinality as e(outbox_id, source, event_id, position)
 order by e.position
    on conflict on constraint processed_outbox_ids_pkey do nothing
returning outbox_id, source, event_id
