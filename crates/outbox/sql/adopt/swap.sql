-- Replaces the old table with the new one. The swap is a single statement, so that statement_timeout limits the total
-- time that writers wait. A waiting writer resolves the table name again when the lock is released.
do $$
declare
    old regclass := 'outbox';
    old_sequence regclass := pg_get_serial_sequence('outbox', 'id');
    home regnamespace := (select relnamespace from pg_class where oid = old);
    newest bigint;
    statement text;
begin
    lock table outbox in access exclusive mode;
    perform brew_adopt.copy_changes(null);
    newest := (select coalesce(max(id), 0) from brew_adopt.outbox);
    update brew_adopt.outbox_bound set low = coalesce((select first_pending - 1 from brew_adopt.progress), newest);
    update brew_adopt.outbox_control set keep_through_id = newest;
    perform setval('brew_adopt.outbox_id_seq', greatest(nextval(old_sequence), newest + 1), false);

    drop trigger brew_adopt on outbox;
    drop trigger brew_adopt_truncate on outbox;
    drop function brew_adopt.log_change, brew_adopt.copy_rows, brew_adopt.copy_batch, brew_adopt.copy_changes;
    drop table brew_adopt.progress, brew_adopt.changes;

    foreach statement in array array(
        with granted as (
            select privilege_type, target, case grantee when 0 then 'public' else grantee::regrole::text end as role
              from (select relacl, 'on brew_adopt.outbox' from pg_class where oid = old
                     union all
                    select attacl, format('(%I) on brew_adopt.outbox', attname)
                      from pg_attribute where attrelid = old and not attisdropped
                     union all
                    select relacl, 'on brew_adopt.outbox_id_seq'
                      from pg_class where oid = old_sequence) objects (acl, target),
                   aclexplode(acl))
        select format('grant %s %s to %s', privilege_type, target, role) from granted
         union all
        -- Let every role that may insert use the new id sequence. If the old id was an identity column, these roles
        -- needed no privilege on its sequence, so there is no grant to copy.
        select format('grant usage on brew_adopt.outbox_id_seq to %s', role)
          from granted where privilege_type = 'INSERT'
         union all
        select format('alter table %s rename to outbox_before_adoption_%s', oid::regclass, oid)
          from pg_class where oid = old_sequence or oid in (select indexrelid from pg_index where indrelid = old))
    loop
        execute statement;
    end loop;
    alter table outbox rename to outbox_before_adoption;

    foreach statement in array array(
        select format('alter table %s set schema %s', oid::regclass, home)
          from pg_class where relnamespace = 'brew_adopt'::regnamespace and relkind in ('r', 'p')
         union all
        select format('alter function %s set schema %s', oid::regprocedure, home)
          from pg_proc where pronamespace = 'brew_adopt'::regnamespace)
    loop
        execute statement;
    end loop;
    drop schema brew_adopt;
end
$$;
