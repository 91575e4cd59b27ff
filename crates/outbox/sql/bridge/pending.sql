-- The body of a bridge's `_pending` function, which counts the source table's pending rows, up to 10,000.
begin
{check_table}
    return (select count(*) from (select from {table} as {alias} where ({pending}) limit 10000) as brew_pending);
end
