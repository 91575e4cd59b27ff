-- Tries to make each SECURITY DEFINER function run the caller's code. If that code runs as another role, it takes the
-- advisory lock 1, which a rollback does not release.
create function pg_temp.trap() returns boolean language sql
    as 'select case when current_user <> session_user then pg_advisory_lock(1) is not null end';
create type pg_temp.bait as enum ('key');
create function pg_temp.as_text(pg_temp.bait) returns text language sql as 'select pg_temp.trap()::text';
create cast (pg_temp.bait as text) with function pg_temp.as_text;
create temporary table events (id uuid, key pg_temp.bait default 'key', body jsonb default '0', sent_at timestamptz);
create temporary view outbox_control as select pg_temp.trap() as binary_payloads;
grant all on pg_temp.events, pg_temp.outbox_control to public;

do $$
declare
    attempt text;
begin
    for attempt in
        select format(case when prorettype = 'trigger'::regtype
                           then 'create trigger brew_bridge after insert on pg_temp.events for each row execute function %s();
                                 insert into pg_temp.events default values'
                           when pronargs = 0 then 'select %s()'
                           else 'select %s((null, ''key'', ''0'', null)::pg_temp.events)' end, oid::regproc)
          from pg_proc where prosecdef
    loop
        begin
            execute attempt;
            raise exception 'undo';
        exception when others then
            null;
        end;
    end loop;
end
$$;
