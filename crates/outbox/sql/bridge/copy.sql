-- The body of a bridge's `_copy` function. It appends up to `brew_limit` of the table's pending rows to the outbox,
-- oldest first. It updates or deletes each source row as the --done option of the bridge specifies. It returns the
-- number of rows.
declare
    brew_table oid;
    brew_ctid tid;
    brew_next record;
    brew_still_pending boolean;
    brew_copied bigint := 0;
begin
{check_caller}{check_table}    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'copying the pending rows needs the isolation level read committed';
    end if;
    -- Rows with equal sort keys are copied in physical order, which is usually the order of insertion.
    for brew_next in
        select tableoid, ctid, {alias}.*::{table} as brew_source from {table} as {alias}
         where ({pending}) order by {order_by}, {alias}.ctid limit brew_limit for update
    loop
        brew_table := brew_next.tableoid;
        brew_ctid := brew_next.ctid;
        insert into {schema}.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
        select * from {function}_event(brew_next.brew_source, {schema_literal});
        {done};
        if not found or brew_still_pending then
            raise exception '--done must make --pending false';
        end if;
        brew_copied := brew_copied + 1;
    end loop;
    return brew_copied;
end
