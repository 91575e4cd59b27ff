-- Compares the last value of each sequence in $1 with the matching element of $2. Returns the 1-based array positions
-- of the sequences that have changed.
-- pg_sequence_last_value is the function behind the view pg_sequences. It returns null for an unused sequence.
-- The subquery runs once, before any sequence is read. It sets a lock timeout, in case a sequence is being altered.
select s.position
  from unnest($1::oid[], $2::bigint[]) with ordinality as s(id, last_value, position)
 where (select set_config('lock_timeout', '50ms', true)) is not null
   and pg_sequence_last_value(s.id) is distinct from s.last_value
