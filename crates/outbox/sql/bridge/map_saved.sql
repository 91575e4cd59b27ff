-- The body of a bridge's `_map_saved` function, which maps a source row that was saved as JSON in a parked event. It
-- returns no row if the JSON no longer fits the table.
begin
    -- The value of a column that has been renamed since would be lost, and a payload would become a tombstone.
    perform json_object_keys(brew_json::json)
     except select attname from pg_attribute where attrelid = {table_literal}::regclass;
    if not found then
        return query select * from {function}_map(json_populate_record(null::{table}, brew_json::json));
    end if;
exception when data_exception or integrity_constraint_violation then
    return;
end
