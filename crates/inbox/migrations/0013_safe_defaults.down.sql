-- Create the functions in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class
    where oid = 'processed_outbox_ids'::regclass;

create or replace function inbox_prune_in(home text, consumer text, older_than interval, max_rows integer)
    returns bigint
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    deleted bigint;
    waiting uuid[];
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if (consumer <> '' and older_than > '0' and max_rows > 0) is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_prune: consumer must not be empty, and older_than and max_rows must be positive';
    end if;
    if older_than < interval '1 day' then
        raise warning 'inbox_prune: deleting ids after only %, so a redelivered event is applied again', older_than
            using hint = 'A number without a unit means seconds. Write ''29 days''.';
    end if;
    -- A consumer with its own Kafka client has no waiting events, and needs no grant on their table.
    if has_column_privilege('inbox_waiting', 'event_id', 'select') then
        waiting := array(select w.event_id from inbox_waiting w
                           join processed_outbox_ids p using (consumer, event_id)
                          where (p.outbox_id, p.source, w.consumer) = (0, '', inbox_prune_in.consumer));
    end if;
    delete from processed_outbox_ids
     where ctid = any (array(
               select p.ctid from processed_outbox_ids p
                where p.consumer = inbox_prune_in.consumer and p.processed_at < now() - older_than
                  and p.event_id not in (select unnest(waiting))
                order by p.processed_at limit max_rows
                  for update skip locked));
    get diagnostics deleted = row_count;
    return deleted;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
