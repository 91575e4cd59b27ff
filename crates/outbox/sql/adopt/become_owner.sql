-- The new tables get the owner of the old one.
do $$
declare
    old pg_class := (select c from pg_class c where oid = 'outbox'::regclass);
begin
    execute format('create schema brew_adopt authorization %s', old.relowner::regrole);
    execute format('set local role %s; set local search_path = %s, pg_temp',
        old.relowner::regrole, old.relnamespace::regnamespace);
end
$$;
