-- Binds the topic $1 to the id $2, the partition count $3 and the partitioner $4. An existing row only gains what it
-- lacks: the count after a `move`, and the id after a `move` or an upgrade of a broker that reported none.
insert into outbox_topics as stored (topic, topic_id, partitions, partitioner) values ($1, $2, $3, $4)
    on conflict (topic) do update
   set topic_id = excluded.topic_id, partitions = coalesce(stored.partitions, excluded.partitions)
 where stored.topic_id is null
