drop function inbox_is_replay, inbox_follow_up_salt, inbox_stop_reason, inbox_awaiting_replay, inbox_may_have_rows_in,
    inbox_find_replay_in, inbox_stop_reason_in, inbox_awaiting_replay_in, inbox_prune_replayed_in;
drop table inbox_replays, inbox_replayed, inbox_renames;
