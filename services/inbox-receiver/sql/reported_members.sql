-- The ids of the members of consumer $1 that have reported to this incarnation of the database.
select split_part(entry, '@', 1) as id
  from inbox_consumers, unnest(members) as entry
 where consumer = $1 and split_part(entry, '@', 2) = (:incarnation)
