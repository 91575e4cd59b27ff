-- Returns the aggregate id of the row with id $1 and created_at $2, and whether another row blocks that aggregate.
-- A publisher runs this before it parks a row whose stored data is damaged or not UTF-8. If the aggregate id itself is
-- unreadable, this query fails too.
select o.aggregate_id,
       exists (select from outbox_blocked b
                where b.aggregate_id = o.aggregate_id and (b.outbox_id, b.created_at) <> (o.id, o.created_at)) as blocked
  from outbox o
 where o.id = $1 and o.created_at = $2
