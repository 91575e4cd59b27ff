-- Creates the staging schema and switches to the old table's owner, so that the new tables get the same owner.
do $$
declare
    old pg_class := (select c from pg_class c where oid = 'outbox'::regclass);
begin
    execute format('create schema brew_adopt authorization %s', old.relowner::regrole);
    execute format('set local role %s; set local search_path = %s, pg_temp',
        old.relowner::regrole, old.relnamespace::regnamespace);
end
$$;
