-- The stamp, as an expression on the row of outbox_control. A crash, a failover or a restore can set kafka_revision
-- back, but changes the database's incarnation or the table's file.
-- The stamp is null while `repartition` holds the pause. The column `repartition` names that pause by its time, because
-- the `resume` of version 1.6.0 does not clear the column.
case when (repartition -> 'paused_at' = to_jsonb(extract(epoch from paused_at))) is not true
     then concat_ws(' ', kafka_revision, (:incarnation), pg_relation_filepath(tableoid))
end
