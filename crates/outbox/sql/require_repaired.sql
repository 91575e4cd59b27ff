
-- Fails the script, which undoes it, if a difference remains that only an operator can remove. Writers, publishers or
-- consumers fail on such a table, so a rollout must not continue.
-- src/install/repair.rs replaces the placeholder that starts with a colon.
declare
    expected constant text := :expected;
    differences text;
begin
    execute format('select string_agg(concat_ws('' '', kind, name, change), '', '')
                      from (%s) drift where repair is null', compare_sql)
       into differences using expected, applied;
    if differences is not null then
        raise exception 'nothing was migrated, because %; undo the change, or restore the table from a backup',
            differences;
    end if;
end;
