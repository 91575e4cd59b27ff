-- Lists the topics in which sending the selected rows again would leave a key on an old event.
-- $1: topic, $2: aggregate, $3 and $4: the range of created_at, $5: ids, $6 and $7: the range of published_at.
-- A null parameter matches every row.
-- $8 is true in connector mode, where newer events have no rows. There, only a row that blocks its key is the newest.
with keys as (
    select topic, aggregate_id, max(id) as last_id from outbox
     where ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2)
       and ($3::timestamptz is null or created_at >= $3) and ($4::timestamptz is null or created_at < $4)
       and ($6::timestamptz is null or published_at >= $6) and ($7::timestamptz is null or published_at < $7)
       and (id = any ($5::bigint[]) or $5 is null and published_at is not null)
       and id not in (select outbox_id from outbox_blocked)
     group by topic, aggregate_id)
select array(
    select topic from keys where $8
     union
    select topic from keys join outbox using (topic, aggregate_id)
     where id > last_id and id > (select min(last_id) from keys) and published_at is not null)
