-- One row: when events last passed through all services. Only deadlines before that time have expired. See src/sweeper.rs.
create table pipeline_probe (
    only_row   boolean     not null default true,
    flowing_at timestamptz not null,
    constraint pipeline_probe_pkey primary key (only_row),
    constraint pipeline_probe_one_row check (only_row)
);

-- Orders that are pending now may have waited through an outage.
insert into pipeline_probe (flowing_at) select coalesce(min(created_at), now()) from orders where status = 'pending';
