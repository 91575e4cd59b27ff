-- Stores the table's name, and the columns that the mapping mentions, in a comment on the trigger function. The
-- `doctor` command compares the stored values with the catalog. It cannot let Postgres parse the mapping instead,
-- because the table's owner can change that SQL, and parsing can run code.
declare
    words text[] := array(
        select coalesce(replace(word[1], '""', '"'), lower(word[2]))
          from regexp_matches({expressions_literal}, $pattern$'[^']*'|"((?:[^"]|"")+)"|([\w$]+)$pattern$, 'g') as word);
begin
    execute format('comment on function %s.{name} is %L', {schema_literal}, jsonb_build_object(
        'table', {table_literal},
        'columns', (select coalesce(jsonb_object_agg(attname, typcategory), '{{}}')
                      from pg_attribute join pg_type t on t.oid = atttypid
                     where attrelid = {table_literal}::regclass and attname = any (words))));
end
