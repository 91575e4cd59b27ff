drop table outbox_replicas;
