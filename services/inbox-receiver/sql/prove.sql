-- Returns whether the inbox of consumer $1 has all of the event ids $2. See look_up.sql.
select (:incarnation) as incarnation,
       not exists (select from unnest($2::uuid[]) id
                    where (select true from processed_outbox_ids
                            where (outbox_id, source, event_id) = (0, '', id) and (consumer = $1) is true) is null)
           as is_proved
