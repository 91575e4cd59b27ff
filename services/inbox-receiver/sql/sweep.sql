-- Makes two kinds of waiting events of consumer $1 due: failed ones that have committed late, and first ones whose
-- predecessor was removed without releasing them, as by an older `brewctl`.
update inbox_waiting set next_attempt_at = now(), priority = 1
 where id = any (array(
           select id from inbox_waiting
            where (next_attempt_at <= now()) is not true and id = any (array(
                      select id from inbox_waiting event where consumer = $1 and failure is not null and :is_applied
                       union all
                      select id
                        from (select distinct on (aggregate_id, topic)
                                     id, aggregate_id, partition, topic, generation, partition_count, record_offset,
                                     next_attempt_at is null and not is_parked as is_idle
                                from inbox_waiting where consumer = $1 and holds_key
                               order by aggregate_id, topic, generation, partition_count, partition, record_offset) event
                       where case when is_idle then not (:is_held) end))
              for update skip locked))
