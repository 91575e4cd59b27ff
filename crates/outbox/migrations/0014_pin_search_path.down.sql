alter function outbox_append(text, text, jsonb, text, jsonb) reset search_path;
alter function outbox_set_source(text) reset search_path;
alter function outbox_source_name() reset search_path;
alter function outbox_alter(text) reset search_path;
alter function outbox_recall_waiting() reset search_path;
alter function outbox_begin_anew() reset search_path;
