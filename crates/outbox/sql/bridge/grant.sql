-- Transfers ownership of a bridge's functions to the owner of the application's table, and lets that role append to the
-- outbox.
--
-- The table's owner can make the functions run any code, for example through a column of a type with its own cast. The
-- functions must therefore not run with another role's privileges.
declare
    owner regrole := (select relowner from pg_class where oid = {table_literal}::regclass);
    home regnamespace := {schema_literal}::regnamespace;
    could_create boolean := has_schema_privilege(owner, home, 'create');
    item record;
begin
    -- A function's new owner needs CREATE on the schema during the transfer only.
    execute format('grant usage %s on schema %s to %s', case when not could_create then ', create' end, home, owner);
    -- Match whole signatures, because another role may have created a function with a similar name.
    for item in
        select oid::regprocedure as name from pg_proc
         where pronamespace = home and (proname, pg_get_function_arguments(oid)) in ({signatures})
    loop
        execute format('alter function %s owner to %s', item.name, owner);
        -- Revoke access from PUBLIC, and from any role that received it through default privileges.
        execute format('revoke all on function %s from %s', item.name, (
            select concat_ws(', ', 'public', string_agg(grantee::regrole::text, ', '))
              from pg_proc, aclexplode(proacl) where oid = item.name and grantee not in (0, owner)));
    end loop;
    -- `doctor` calls this function with the publisher's login.
    execute format('grant execute on function %s.{name}_pending to public', home);
    if not could_create then
        execute format('revoke create on schema %s from %s', home, owner);
    end if;

    execute format('grant insert, select (id) on %s.outbox to %s', home, owner);
    execute format('grant usage on sequence %s.outbox_id_seq to %s', home, owner);
    execute format('grant execute on function %s.outbox_binary_enabled to %s', home, owner);
    -- Verify the grants, because GRANT only warns if this login may not grant a privilege. Without these privileges,
    -- every insert into the bridged table would fail.
    if not (has_schema_privilege(owner, home, 'usage') and has_table_privilege(owner, home || '.outbox', 'insert')
            and has_sequence_privilege(owner, home || '.outbox_id_seq', 'usage')) then
        raise exception 'this login cannot let % append to the outbox; connect as the owner of the outbox', owner;
    end if;
end
