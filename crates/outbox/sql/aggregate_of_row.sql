-- The aggregate of row ($1, $2), and whether another row blocks it. This fails if the aggregate id cannot be read.
select o.aggregate_id,
       exists (select from outbox_blocked b
                where b.aggregate_id = o.aggregate_id and (b.outbox_id, b.created_at) <> (o.id, o.created_at)) as blocked
  from outbox o
 where o.id = $1 and o.created_at = $2
