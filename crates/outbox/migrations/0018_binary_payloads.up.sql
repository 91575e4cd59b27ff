-- A publisher of the first release would send the base64 text, so an operator enables this after the upgrade.
alter table outbox_control add column binary_payloads boolean not null default false;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary')) not valid;

-- Runs as the owner, because writers have no access to outbox_control.
create function outbox_binary_enabled() returns boolean language sql stable security definer as $$
    select binary_payloads from outbox_control
$$;

-- Appends bytes, or a tombstone if the payload is null. The row holds them as a base64 string, and the publisher decodes it.
create function outbox_append_bytes(
    aggregate_id text,
    topic text,
    payload bytea,
    content_type text default null,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language plpgsql as $$
begin
    if not outbox_binary_enabled() then
        raise exception using errcode = 'object_not_in_prerequisite_state',
            message = 'outbox_append_bytes: binary payloads and tombstones are not enabled',
            hint = 'Upgrade every publisher, then run `brewctl outbox enable-binary`.';
    end if;
    if octet_length(payload) > 700000 then
        raise exception using errcode = 'check_violation',
            message = format('outbox_append_bytes: payload must have at most 700000 bytes, and has %s', octet_length(payload));
    end if;
    return outbox_append(
        aggregate_id, topic, coalesce(to_jsonb(replace(encode(payload, 'base64'), chr(10), '')), 'null'), event_type,
        coalesce(nullif(headers, 'null'), '{}')
            || jsonb_build_object('outbox-binary-content-type', coalesce(nullif(content_type, ''), 'application/octet-stream')));
end
$$;

do $$
declare
    home regnamespace := (select relnamespace from pg_class where oid = 'outbox'::regclass);
begin
    execute format('alter function outbox_append_bytes set search_path = %s, "$user", public, pg_temp', home);
    execute format('alter function outbox_binary_enabled set search_path = %s, pg_temp', home);
end
$$;
