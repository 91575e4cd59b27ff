-- Whether the SQL expression $1 reads the current time, itself or through a function that it calls. The expression is
-- only searched, because parsing it can run code.
with clock (pattern) as (values (
    $$\m(now|clock_timestamp|statement_timestamp|transaction_timestamp|timeofday)"?\s*\(|\mage\s*\([^,]*\)$$
    || $$|\m(current_(date|time|timestamp)|localtime(stamp)?)\M|'(now|today|tomorrow|yesterday)'\s*::\s*(date|time)$$
    || $$|(<|(?<!<)>)=?\s*'(now|today|tomorrow|yesterday)'$$))
select $1 ~* pattern
       or exists (select from regexp_matches($1, '"?(\w+)"?\s*\.\s*"?(\w+)"?\s*\(', 'g') as called, pg_proc p
                   where lower(proname) = lower(called[2]) and provolatile <> 'i'
                     and lower(called[1]) = (select lower(nspname) from pg_namespace where oid = pronamespace)
                     and concat(prosrc, pg_get_function_sqlbody(p.oid)) ~* pattern)
  from clock
