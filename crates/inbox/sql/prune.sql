-- Deletes consumer $1's rows that were processed more than $2 milliseconds ago. Deletes at most $3 rows, oldest first.
-- Selecting by ctid is safe, because no other transaction can delete or move a row that the subquery has locked.
-- src/prune.rs replaces the placeholder that starts with a colon.
with pruned as (
    delete from processed_outbox_ids
     where ctid = any (array(
               select o.ctid
                 from processed_outbox_ids o
                where o.consumer = $1 and o.processed_at < now() - $2 * interval '1 millisecond'
                  and :is_not_waiting
                order by o.processed_at
                limit $3
                  for update skip locked))
       and not exists (select from inbox_stop_reason($1))
    returning outbox_id, source, event_id)
select count(*) as deleted,
       inbox_prune_replayed_in(inbox_schema(), $1, array_agg(event_id) filter (where outbox_id = 0 and source = ''))
  from pruned
