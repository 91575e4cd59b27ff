-- Create everything in the schema of the inbox, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class
    where oid = 'processed_outbox_ids'::regclass;

alter table inbox_offsets
    -- Null if the id is unknown.
    add column if not exists topic_id uuid,
    -- When the partition's offsets last started again, as in a recreated topic.
    add column if not exists generation timestamptz not null default 'epoch',
    -- Describes records that were lost unread, until an operator accepts the loss.
    add column if not exists gap text,
    -- Missing records before this offset have been reported.
    add column if not exists gap_end bigint not null default 0;

-- The consumers that inbox-receiver serves.
create table inbox_consumers (
    consumer      text        not null,
    topics        text[]      not null,
    is_paused     boolean     not null default false,
    registered_at timestamptz not null default now(),
    constraint inbox_consumers_pkey primary key (consumer)
);

-- Events that a receiver's offset has passed, but that are not applied yet. docs/design/receiver.md has the rules.
create table inbox_waiting (
    id                    bigint      not null generated always as identity,
    consumer              text        not null,
    topic                 text        not null,
    partition             integer     not null,
    generation            timestamptz not null,
    -- The offset at which the record was first published, and the offset of its latest redriven copy.
    record_offset         bigint      not null,
    origin_offset         bigint      not null,
    -- A hash of the record. Two records can claim the same first offset, because it comes from a header.
    digest                bytea       not null,
    -- Null if the record has no key, or no id.
    aggregate_id          text,
    event_id              uuid,
    key                   bytea,
    value                 bytea,
    header_names          bytea[]     not null,
    header_values         bytea[]     not null,
    bytes                 integer     not null,
    stored_at             timestamptz not null default now(),
    holds_key             boolean     not null,
    is_parked             boolean     not null default false,
    -- Null while the event is parked, or waits behind another one.
    next_attempt_at       timestamptz,
    -- 0 for an operator's retry, 1 for a first attempt, 2 for a retry, and 3 for a retry after a timeout.
    priority              smallint    not null default 1,
    -- Counts operators' retries, so that the result of an older request does not undo one.
    revision              integer     not null default 0,
    attempts              integer     not null default 0,
    -- The kind of the last failure: rejected, failing, unavailable, no_proof or dead_letter.
    failure               text,
    last_error            text,
    -- The time that counts towards handler.retry_for_ms.
    failing_ms            bigint      not null default 0,
    -- Whether an earlier request may still commit.
    may_commit            boolean     not null default false,
    -- Whether the handler has answered 2xx without proof.
    is_unproved           boolean     not null default false,
    -- The event's unresolved dead letter, and the offset in that dead letter's origin header.
    dead_letter_partition integer,
    dead_letter_offset    bigint,
    dead_letter_origin    bigint,
    constraint inbox_waiting_pkey primary key (record_offset, generation, partition, topic, consumer, digest)
);
create index inbox_waiting_id on inbox_waiting (id);
create index inbox_waiting_event on inbox_waiting (event_id);
create index inbox_waiting_key on inbox_waiting (aggregate_id, partition, topic, consumer, generation, record_offset)
    where holds_key;
create index inbox_waiting_due on inbox_waiting (consumer, priority, next_attempt_at) where next_attempt_at is not null;

-- The audit trail of `brewctl inbox`.
create table inbox_decisions (
    id       bigint      not null generated always as identity,
    at       timestamptz not null default now(),
    consumer text        not null,
    action   text        not null,
    subject  text        not null,
    event_id uuid,
    by_whom  text        not null,
    why      text        not null,
    constraint inbox_decisions_pkey primary key (id)
);

-- Converts UTF-8 to text. Text that the database's encoding cannot hold is escaped, and cut to fit into an index.
create or replace function inbox_text(utf8 bytea) returns text language plpgsql stable strict as $$
begin
    if getdatabaseencoding() = 'UTF8' then
        return convert_from(utf8, 'UTF8');
    end if;
    begin
        return convert_from(utf8, 'UTF8');
    exception when untranslatable_character then
        return left(encode(utf8, 'escape'), 1500);
    end;
end
$$;
grant execute on function inbox_text to public;

create or replace function inbox_prune_in(home text, consumer text, older_than interval, max_rows integer)
    returns bigint
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    deleted bigint;
    waiting uuid[];
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if (consumer <> '' and older_than > '0' and max_rows > 0) is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_prune: consumer must not be empty, and older_than and max_rows must be positive';
    end if;
    if older_than < interval '1 day' then
        raise warning 'inbox_prune: deleting ids after only %, so a redelivered event is applied again', older_than
            using hint = 'A number without a unit means seconds. Write ''29 days''.';
    end if;
    -- A consumer with its own Kafka client has no waiting events, and needs no grant on their table.
    if has_column_privilege('inbox_waiting', 'event_id', 'select') then
        waiting := array(select w.event_id from inbox_waiting w
                           join processed_outbox_ids p using (consumer, event_id)
                          where (p.outbox_id, p.source, w.consumer) = (0, '', inbox_prune_in.consumer));
    end if;
    delete from processed_outbox_ids
     where ctid = any (array(
               select p.ctid from processed_outbox_ids p
                where p.consumer = inbox_prune_in.consumer and p.processed_at < now() - older_than
                  and p.event_id not in (select unnest(waiting))
                order by p.processed_at limit max_rows
                  for update skip locked));
    get diagnostics deleted = row_count;
    return deleted;
end
$$;

-- Receivers, operators of dead letters, readers and pruners keep working with the roles that they have.
do $$
declare
    command text;
begin
    for command in
        select distinct format('grant %s to %s', gets, coalesce(nullif(acl.grantee, 0)::regrole::text, 'public'))
          from (values ('UPDATE', 'inbox_offsets', 'select, insert, update, delete on inbox_waiting, inbox_consumers'),
                       ('INSERT', 'dead_letter_decisions',
                        'select, insert, update, delete on inbox_waiting, inbox_consumers'),
                       ('INSERT', 'dead_letter_decisions', 'select, insert on inbox_decisions, dead_letter_waits'),
                       ('SELECT', 'dead_letter_decisions',
                        'select on inbox_waiting, inbox_consumers, inbox_decisions, inbox_offsets'),
                       ('DELETE', 'processed_outbox_ids', 'select (consumer, event_id) on inbox_waiting'))
                   rule (has, name, gets)
          join pg_class c on c.oid = name::regclass
          join aclexplode(coalesce(relacl, acldefault('r', relowner))) acl on privilege_type = has
         where acl.grantee <> (select relowner from pg_class where oid = 'inbox_waiting'::regclass)
           -- An audit trail that is open to PUBLIC must not open the payloads too.
           and (acl.grantee <> 0 or name <> 'dead_letter_decisions')
    loop
        execute command;
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
