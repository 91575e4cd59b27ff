do $$
begin
    if exists (select from inbox_waiting) then
        raise exception 'inbox_waiting has events' using hint = 'Run `brewctl inbox export` first.';
    end if;
end
$$;
drop table inbox_waiting, inbox_consumers, inbox_decisions;
drop function inbox_text;
alter table inbox_offsets drop column topic_id, drop column generation, drop column gap, drop column gap_end;
-- Migration 0008 runs again after this file, and creates the index.
drop index dead_letter_decisions_position;
