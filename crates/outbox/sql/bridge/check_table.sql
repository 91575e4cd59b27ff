    -- Another role's table may have taken the name. Reading that table could run the role's code.
    if (select pg_has_role(relowner, current_user, 'member') from pg_class where oid = {table_literal}::regclass)
        is not true then
        raise exception using errcode = 'insufficient_privilege',
            message = format('%s does not belong to %I', {table_literal}, current_user);
    end if;
