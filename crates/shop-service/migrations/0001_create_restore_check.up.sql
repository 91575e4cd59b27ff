-- One row, created by the service at its first start. See src/restore/mod.rs for the terms.
create table restore_check (
    only_row      boolean     not null default true,
    -- The incarnation that has passed the check. Null requests a check.
    incarnation   text        null,
    -- This database reflects every record below these offsets: {"topic": {"partition": offset}}.
    checkpoint    jsonb       null,
    -- Without a checkpoint, the check reads the topics from this time, or whole if it is null.
    read_since    timestamptz null,
    -- Whether the check in progress has found that committed data was lost.
    data_lost     boolean     not null default false,
    constraint restore_check_pkey primary key (only_row),
    constraint restore_check_one_row check (only_row)
);

-- Published events whose outbox rows were lost. Their effects have been rebuilt from Kafka.
create table recovered_events (
    event_id     uuid        not null,
    source       text        not null,
    outbox_id    bigint      not null,
    aggregate_id text        not null,
    topic        text        not null,
    event_type   text        not null,
    recovered_at timestamptz not null default now(),
    constraint recovered_events_pkey primary key (event_id)
);

-- What could not be recovered. `brew reconcile` lists and acknowledges these.
create table restore_findings (
    subject         text        not null,
    finding         text        not null,
    found_at        timestamptz not null default now(),
    acknowledged_at timestamptz null,
    constraint restore_findings_pkey primary key (subject, finding)
);

-- The part before the @ changes with a logical restore or a copy of the database. The part after it changes with a
-- restart, a failover or a physical restore. Crash recovery keeps the start time, but resets the statistics.
create function database_incarnation() returns text language plpgsql stable as $$
begin
    return format('%s/%s/%s@%s/%s',
                  (select oid from pg_database where datname = current_database()),
                  pg_relation_filenode('restore_check'),
                  'processed_outbox_ids'::regclass::oid,
                  extract(epoch from pg_postmaster_start_time()),
                  extract(epoch from pg_stat_get_bgwriter_stat_reset_time()));
end
$$;

-- Null if no service has started a check on this database.
create function restore_check_passed() returns boolean language plpgsql stable as $$
begin
    return (select incarnation is not distinct from database_incarnation() from restore_check);
end
$$;
