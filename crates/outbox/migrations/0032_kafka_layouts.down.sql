alter table outbox_control drop column kafka_cluster, drop column kafka_revision, drop column repartition;
alter table outbox_replicas drop column knows_layouts;
drop table outbox_topics;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename', 'accept-gap', 'cancel-timer')) not valid;
