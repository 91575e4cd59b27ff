drop function inbox_accept, inbox_accept_batch, inbox_prune, inbox_event_uuid;
