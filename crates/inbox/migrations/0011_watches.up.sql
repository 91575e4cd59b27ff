-- Create everything in the schema of the inbox, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class
    where oid = 'processed_outbox_ids'::regclass;

-- The consumers that `brewctl inbox watch` has registered. docs/design/consumers.md has the rules.
create table inbox_watches (
    consumer       text        not null,
    consumer_group text        not null,
    topics         text[]      not null,
    id_header      text        not null,
    ignored_types  text[]      not null,
    delay_ms       bigint      not null,
    registered_at  timestamptz not null default now(),
    -- Every record that the group had passed at this time has been compared with the inbox.
    checked_until  timestamptz,
    -- Why the last check failed or was incomplete.
    problem        text,
    constraint inbox_watches_pkey primary key (consumer)
);

-- The next record to compare. A restore rewinds the cursors together with the inbox.
create table inbox_cursors (
    consumer    text    not null,
    topic       text    not null,
    partition   integer not null,
    -- Null if the broker has no topic ids.
    topic_id    uuid,
    next_offset bigint  not null,
    -- The consumer need not have read the records before this offset, so a missing one is a gap and no dead letter.
    judged_from bigint  not null,
    -- Why some records from gap_start on could not be judged, until an operator accepts that.
    gap         text,
    gap_start   bigint,
    constraint inbox_cursors_pkey primary key (consumer, topic, partition)
);

-- The events that a watched consumer has skipped. A row outlives its dead letter, so Kafka's retention ends no alert.
create table inbox_missing (
    consumer      text        not null,
    event_id      uuid        not null,
    outbox_id     bigint,
    topic         text        not null,
    partition     integer     not null,
    record_offset bigint      not null,
    -- The start of the record's key.
    key           bytea       not null,
    found_at      timestamptz not null default now(),
    constraint inbox_missing_pkey primary key (consumer, event_id)
);

-- Operators of dead letters, and their readers, keep working with the roles that they have.
do $$
declare
    command text;
begin
    for command in
        select distinct format('grant %s on inbox_watches, inbox_cursors, inbox_missing to %s', gets, grantee::regrole)
          from (values ('INSERT', 'select, insert, update, delete'), ('SELECT', 'select')) rule (has, gets)
          join pg_class c on c.oid = 'dead_letter_decisions'::regclass
          join aclexplode(coalesce(relacl, acldefault('r', relowner))) acl on privilege_type = has
         -- An audit trail that is open to PUBLIC must not open the keys too.
         where grantee not in (0, (select relowner from pg_class where oid = 'inbox_watches'::regclass))
    loop
        execute command;
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
