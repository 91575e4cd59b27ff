-- Create the table in the schema of the others, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

alter table outbox_control
    add column kafka_cluster text null,
    add column kafka_revision bigint not null default 0,
    add column repartition jsonb null;

-- Earlier publishers leave this column out of their insert.
alter table outbox_replicas add column knows_layouts boolean not null default false;

-- Restoring an older dump leaves this table in place.
create table if not exists outbox_topics (
    topic       text    primary key,
    topic_id    uuid    null,
    partitions  integer null constraint outbox_topics_partitions check (partitions > 0),
    partitioner text    not null,
    cuts        jsonb   not null default '[]',
    problem     text    null constraint outbox_topics_problem check (problem in ('restored', 'unchecked'))
);

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename', 'accept-gap', 'cancel-timer', 'repartition',
                          'move')) not valid;

select set_config('search_path', current_setting('brew.callers_path'), true);
