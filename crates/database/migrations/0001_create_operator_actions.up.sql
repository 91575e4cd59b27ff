-- The audit trail of changes that operators made through a service's API.
create table operator_actions (
    id      bigint      not null generated always as identity,
    at      timestamptz not null default clock_timestamp(),
    action  text        not null,
    subject text        not null,
    -- The `sub` claim of the operator's token.
    by_whom text        not null,
    constraint operator_actions_pkey primary key (id)
);
