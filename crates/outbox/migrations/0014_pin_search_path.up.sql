-- Each function finds its tables in its own schema, whatever the caller's search_path is. "$user" and public follow, for
-- triggers that the owner of the database has added to the outbox.
do $$
declare
    home regnamespace := (select relnamespace from pg_class where oid = 'outbox'::regclass);
    signature text;
begin
    foreach signature in array array[
        'outbox_append(text, text, jsonb, text, jsonb)', 'outbox_set_source(text)', 'outbox_source_name()',
        'outbox_alter(text)', 'outbox_recall_waiting()', 'outbox_begin_anew()']
    loop
        execute format('alter function %s set search_path = %s, "$user", public, pg_temp', signature, home);
    end loop;
end
$$;
