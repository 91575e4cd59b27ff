-- Planner settings that force index scans. By default, Postgres may scan the whole table, or keep a plan that it chose
-- while the table was empty.
-- A session applies these settings once on a direct connection, and in each transaction behind a pooler.
set local plan_cache_mode = force_generic_plan;
set local enable_sort = off;
set local enable_incremental_sort = off;
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local jit = off;
-- Disable parallel query, so that a publisher's queries do not take CPU cores from the application's writers.
set local max_parallel_workers_per_gather = 0;
