-- Finds the first id that was created at or after the time $1, by a binary search of the primary key.
with recursive search (low, high) as (
    select coalesce(min(id), 1), coalesce(max(id) + 1, 1) from outbox
     union all
    select case when is_earlier then middle + 1 else low end, case when is_earlier then high else middle end
      from search,
           lateral (select low + (high - low) / 2 as middle) halved,
           lateral (select created_at < $1 as is_earlier from outbox where id >= middle order by id limit 1) probed
     where low < high)
select min(high) from search
