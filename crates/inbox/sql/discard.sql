-- Records a discarded event as processed by consumer $4. $1 to $3 are its outbox id, its UTF-8 source and its id.
-- It stores the forms of id (../src/identity.rs) that the consumer's newest rows have, or both if there is no row.
with newest as (
    select outbox_id = 0 as by_event_id from processed_outbox_ids where consumer = $4
     order by processed_at desc fetch first 2 rows with ties)
insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
select outbox_id, source, $3::uuid, $4::text
  from (values ($1::bigint, inbox_text($2::bytea)), (0, '')) as forms (outbox_id, source)
 where (outbox_id = 0) in (table newest) or not exists (table newest)
    on conflict on constraint processed_outbox_ids_pkey do nothing
