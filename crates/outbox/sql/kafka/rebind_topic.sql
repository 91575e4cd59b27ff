-- Binds the topic $1 afresh, with the parameters of bind_topic.sql, if its stored id is still $5.
with rebound as (
    update outbox_topics set topic_id = $2, partitions = $3, partitioner = $4, cuts = '[]', problem = null
     where topic = $1 and topic_id is not distinct from $5
    returning topic)
update outbox_control set kafka_revision = kafka_revision + 1 where exists (select from rebound)
