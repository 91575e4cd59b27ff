-- Identifies this copy of the inbox. The file's path changes with a restore of the table, or with a TRUNCATE.
select concat_ws('/', (:incarnation), pg_relation_filepath('processed_outbox_ids'))
