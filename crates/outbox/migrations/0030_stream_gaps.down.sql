-- Without the column, only a stop keeps a gap from being forgotten.
update outbox_stream set connector = jsonb_set(connector, '{gap}', gaps #> '{0,cause}')
 where gaps <> '[]' and connector ->> 'gap' is null;
alter table outbox_stream drop column gaps;
