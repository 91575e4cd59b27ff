-- The body of a bridge's `_map_saved` function, which maps a source row again after a failed mapping. The row was saved
-- as JSON in a parked event. The function returns no row if the JSON no longer fits the table.
begin
{check_caller}{check_table}
    -- Map the row only if every saved column still exists. The value of a renamed column would otherwise be lost, and a
    -- lost payload would be published as a tombstone.
    perform json_object_keys(brew_json::json)
     except select attname from pg_attribute where attrelid = {table_literal}::regclass;
    if not found then
        return query select *
            from {function}_event(json_populate_record(null::{table}, brew_json::json), {schema_literal});
    end if;
exception when data_exception or integrity_constraint_violation then
    return;
end
