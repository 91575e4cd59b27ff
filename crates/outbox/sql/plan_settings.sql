-- Pins the plans. By default, the planner may scan the whole table, or keep a plan that it chose for an empty one.
-- A session applies these once on a direct connection, and in each transaction behind a pooler.
set local plan_cache_mode = force_generic_plan;
set local enable_sort = off;
set local enable_incremental_sort = off;
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local jit = off;
-- A publisher's queries, such as the gauges, must not take CPU cores from the application's writers.
set local max_parallel_workers_per_gather = 0;
