-- Records events as processed by consumer $4, and returns the events that were not recorded before.
-- ../src/accept.rs runs this, in step 2 of ../../brew-outbox/src/consumer/transaction.rs.
-- The arrays $1 to $3 hold the outbox ids, sources and event ids. The caller sorts the events, because inserting them
-- in sorted order prevents deadlocks between batches.
-- Duplicates cannot be detected while the primary key is missing, for example during pg_restore. ON CONFLICT names that
-- key, so that the insert fails in this case.
insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
select e.outbox_id, e.source, e.event_id, $4::text
  from unnest($1::bigint[], $2::text[], $3::uuid[]) with ordinality as e(outbox_id, source, event_id, position)
 order by e.position
    on conflict on constraint processed_outbox_ids_pkey do nothing
returning outbox_id, source, event_id
