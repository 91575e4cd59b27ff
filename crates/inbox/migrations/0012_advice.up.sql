-- The topics that a watched group reads without the inbox.
alter table inbox_watches add column if not exists ignored_topics text[] not null default '{}';

-- Why a receiver is not ready, for `brewctl inbox status`. The receiver renews the time while the problem lasts.
alter table inbox_consumers add column if not exists problem text, add column if not exists problem_at timestamptz;
