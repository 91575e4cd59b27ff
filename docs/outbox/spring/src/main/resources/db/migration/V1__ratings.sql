create table rating (
    id       text    primary key,
    customer text    not null,
    stars    integer not null
);

-- The listener's effect. Without a unique key, a duplicate would be visible.
create table ratings_seen (id text not null);
