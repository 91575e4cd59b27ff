-- Whether new rows get lower ids than stored rows. Logical replication causes this, because it copies no sequence.
select coalesce((select max(id) from outbox)
                > (select case when is_called then last_value else last_value - 1 end from outbox_id_seq), false)
