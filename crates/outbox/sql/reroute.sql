-- Gives the row with id $1 and created_at $2 the topic $3. A record that connector mode has spilled holds its topic too.
with block as (update outbox_blocked set topic = $3 where outbox_id = $1 and created_at = $2)
update outbox
   set topic = $3,
       payload = case headers ->> 'outbox-spilled' when 'record' then payload || jsonb_build_object('topic', $3::text)
                 else payload end
 where id = $1 and created_at = $2
