-- Finds the newest row of each topic and aggregate to which one of the rows $1 belongs. Rows that are not on their way
-- to Kafka do not count. $2 lists the topics to consider.
with keys as (
    select topic, aggregate_id, min(id) as first_id from outbox
     where id = any ($1::bigint[]) and topic = any ($2::text[]) group by topic, aggregate_id)
select distinct on (topic, aggregate_id) first_id, id, published_at is not null as is_published
  from outbox join keys using (topic, aggregate_id)
 where id >= (select min(id) from unnest($1::bigint[]) id) and parked_at is null and discarded_at is null and not held
 order by topic, aggregate_id, id desc
