-- Returns one result row if an event that is older than $1 seconds is still waiting for a publisher. Events that wait
-- for an operator's decision do not count.
select 1
 where statement_timestamp() - make_interval(secs => $1) >= least(
           (select o.created_at
              from outbox o
             where o.id > (select low from outbox_bound)
               and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
             order by o.id, o.created_at
             limit 1),
           (select created_at from outbox_recalled limit 1),
           (select min(created_at) from outbox_blocked where retry_at is not null))
