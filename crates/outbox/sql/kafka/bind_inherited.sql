-- Binds the outbox to a cluster and to some of its topics, unless the outbox has another cluster. A bound topic keeps
-- its layout.
with bound as (
    update {schema}.outbox_control set kafka_cluster = coalesce(kafka_cluster, {cluster})
     where (kafka_cluster <> {cluster}) is not true
    returning true)
insert into {schema}.outbox_topics (topic, topic_id, partitions, partitioner)
select topic, topic_id::uuid, partitions, partitioner
  from bound, (values {rows}) as inherited (topic, topic_id, partitions, partitioner)
    on conflict (topic) do nothing;
