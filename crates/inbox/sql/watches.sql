-- Lists the watched consumers, or only $1. The caller inserts is_missing.sql at the named placeholder.
select consumer, consumer_group, topics, id_header, ignored_types, ignored_topics, delay_ms, problem,
       checked_until is not null as was_checked,
       problem is not null
       and exists (select from inbox_cursors c
                    where c.consumer = w.consumer and next_offset < judged_from) as has_unread_start,
       date_part('epoch', now() - coalesce(checked_until, registered_at)) as age_seconds,
       array(select format('%s/%s, from offset %s: %s', topic, partition, gap_start, gap) from inbox_cursors c
              where c.consumer = w.consumer and gap is not null order by topic, partition) as gaps,
       missing.events as missing
  from inbox_watches w,
       lateral (select count(*) as events from inbox_missing m
                 where m.consumer = w.consumer and :is_missing) missing
 where $1::text is null or consumer = $1
 order by consumer
