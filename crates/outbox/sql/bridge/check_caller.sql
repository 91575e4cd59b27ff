    -- A restore or a blanket GRANT can let any role execute this function, so check the caller here.
    if not pg_has_role(coalesce(nullif(current_setting('role'), 'none'), session_user), current_user, 'member') then
        raise exception using errcode = 'insufficient_privilege',
            message = format('only members of %I may call this function', current_user);
    end if;
    -- This cast fails if another role has overloaded `_event`, which would run that role's code here.
    perform concat({function_literal}, '_event')::regproc;
