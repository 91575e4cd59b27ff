-- Returns the positions, from 1, of the sequences $1 whose last value is no longer the one in $2.
-- pg_sequence_last_value is the function behind the view pg_sequences. It returns null for an unused sequence.
-- The subquery runs once, before any sequence is read. It limits the wait for a sequence that is being altered.
select s.position
  from unnest($1::oid[], $2::bigint[]) with ordinality as s(id, last_value, position)
 where (select set_config('lock_timeout', '50ms', true)) is not null
   and pg_sequence_last_value(s.id) is distinct from s.last_value
