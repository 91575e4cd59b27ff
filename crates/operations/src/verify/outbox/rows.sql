-- Selects the rows that were published from time $2 until time $3, for topic $1 or, if $1 is null, for all topics.
with adoption as (
    select keep_through_id,
           exists (select from outbox_decisions where action = 'prune-adopted') as released
      from outbox_control)
select id, event_id, source, topic, aggregate_id, least(created_at, published_at) as created_at, published_at,
       {value_digest} as digest, headers #>> '{outbox-cause,consumer}' as written_by,
       -- $4 is when Brew's schema was installed. If Brew adopted an existing table, that table's previous relay had
       -- stopped before the installation. If an adopted row was published before the installation, the previous relay
       -- must have sent it.
       (published_at < $4 and (id <= (select keep_through_id from adoption) or (select released from adoption)))
           is true as before_adoption
  from outbox
 where published_at >= coalesce($2::timestamptz, '-infinity') and published_at < coalesce($3::timestamptz, 'infinity')
   and ($1::text is null or topic = $1)
