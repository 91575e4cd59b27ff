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
        raise exception using errcode = 'invalid_parameter_value',
            message = format('inbox_prune: older_than is %s, but it must be at least a day', older_than),
            detail = 'A redelivered event would be applied again.',
            hint = 'A number without a unit means seconds. Write ''29 days''.';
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

-- A Rust consumer holds a key behind its dead letter by default. Such a consumer's role may write inbox_offsets.
do $$
declare
    grantee text;
begin
    for grantee in
        select distinct coalesce(nullif(acl.grantee, 0)::regrole::text, 'public')
          from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) acl
         where oid = 'inbox_offsets'::regclass and privilege_type = 'INSERT'
           and acl.grantee <> (select relowner from pg_class where oid = 'dead_letter_waits'::regclass)
    loop
        execute format('grant select, insert, update, delete on dead_letter_waits to %s', grantee);
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
