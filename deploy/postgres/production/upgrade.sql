-- Converts one service's database to the least-privilege roles, in one transaction. Use it on a database whose tables
-- still belong to the service's login role. First create the roles with production/roles.sql and stop the publishers.
-- Then run this script with psql -f, as the administrator, in each service's database. The service can keep running,
-- and the script can be run again.
\set ON_ERROR_STOP on

select current_database() as service,
       current_database() || '_owner' as owner,
       current_database() || '_outbox' as outbox \gset

begin;
set local brew.service_role = :'service';
set local brew.outbox_role = :'outbox';

-- Make the administrator a member of the service's role and of the owner role, because REASSIGN OWNED needs the
-- privileges of both.
select format('grant %I to current_user', name)
  from unnest(array[:'service', :'owner']) name
 where not pg_has_role(name, 'usage') \gexec

-- Stop if the service's role owns another database, because REASSIGN OWNED would transfer that database too.
do $$
begin
    if exists (select from pg_database where datdba = to_regrole(current_database()) and datname <> current_database()) then
        raise exception '% owns another database; give that database a different owner first', current_database();
    end if;
end
$$;

-- Take the advisory lock that all of Brew's migration commands take, so that no migration runs at the same time.
select from pg_advisory_xact_lock(4711001) \gset
alter database :"service" owner to :"owner";

-- Transfer the tables to the owner role, which locks every table. If an attempt waits more than 100 ms for a lock, it
-- releases the locks that it holds, so that the service can continue. The transfer is retried for up to a minute.
do $$
declare
    deadline timestamptz := clock_timestamp() + interval '1 minute';
begin
    set local lock_timeout = '100ms';
    loop
        begin
            execute format('reassign owned by %I to %I', current_database(), current_database() || '_owner');
            return;
        exception when lock_not_available or deadlock_detected then
            if clock_timestamp() > deadline then
                raise;
            end if;
        end;
        perform pg_sleep(0.2);
    end loop;
end
$$;

revoke :"service" from outbox_publisher;
alter role outbox_publisher in database :"service" set role to :"outbox";

set local role :"owner";
\ir ../../../crates/outbox/sql/grant_roles.sql
commit;
