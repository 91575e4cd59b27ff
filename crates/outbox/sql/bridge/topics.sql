-- The body of a bridge's `_topics` function, which exists only in a transaction that is rolled back. It runs --topic as
-- the table's owner, on up to a million rows and as many pending rows, and returns the distinct results.
begin
{check_caller}
    begin
        return query
        (select ({topic})::text from {table} as {alias} limit 1000000)
         union
        (select ({topic})::text from {table} as {alias} where ({pending}) limit 1000000)
         limit 1000;
    -- A row for which the mapping fails must not prevent the bridge, which parks that row.
    exception when others then
        null;
    end;

    -- A constant needs no row.
    if not found then
        return query select ({topic})::text from (select (null::{table}).*) as {alias};
    end if;
exception when others then
    null;
end
