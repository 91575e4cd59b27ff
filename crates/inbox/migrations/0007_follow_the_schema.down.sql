drop function inbox_schema, inbox_accept_in, inbox_accept_batch_in, inbox_prune_in;
