-- Counts the rows by state. This reads the whole table.
select count(*) as total,
       count(*) filter (where published_at is null and parked_at is null and discarded_at is null) as pending,
       count(published_at) as published,
       count(parked_at) as parked,
       count(discarded_at) as discarded
  from outbox
