-- Gives the rows of consumer $1 the name $2, apart from its ids. The group $3 gets that name too, unless $3 is null.
with holds as (update dead_letter_waits set consumer = $2 where consumer = $1),
     waiting as (update inbox_waiting set consumer = $2 where consumer = $1),
     registration as (update inbox_consumers set consumer = $2, problem = null, problem_at = null where consumer = $1),
     replays as (update inbox_replays set consumer = $2 where consumer = $1),
     cursors as (update inbox_cursors set consumer = $2 where consumer = $1),
     missing as (update inbox_missing set consumer = $2 where consumer = $1),
     watch as (
         update inbox_watches set consumer = $2, consumer_group = coalesce(nullif(consumer_group, $3), $2),
                                  registered_at = now()
          where consumer = $1)
update inbox_offsets set consumer = $2, consumer_group = coalesce(nullif(consumer_group, $3), $2)
 where consumer = $1
