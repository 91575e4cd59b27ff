-- Returns one row for each reason why the table cannot be adopted. One such reason is a dependent object, such as a
-- view, because it would still refer to the old table after Brew's table has replaced it.
with old as (select * from pg_class where oid = to_regclass('outbox')),
expected (name, types) as (values
    ('id', '{bigint}'::regtype[]), ('aggregate_id', '{text, varchar}'),
        ('topic', '{text, varchar}'), ('payload', '{jsonb}'),
    ('created_at', '{timestamptz}'), ('published_at', '{timestamptz}')),
columns as (
    select attname::text as name, attnum, atttypid::regtype as type, atthasdef
      from pg_attribute, old
     where attrelid = old.oid and attnum > 0 and not attisdropped),
id_only as (select array[attnum] as key from columns where name = 'id')

select 'there is no table named outbox in the search path; correct ?schema= in the URL, or run migrate without --adopt'
 where not exists (table old)
 union all
select format('column %s is missing', name) from old, expected where name not in (select name from columns)
 union all
select format('column %s is not one of the six', name) from columns where name not in (select name from expected)
 union all
select format('column %s is %s instead of %s', name, type, types[1])
  from columns join expected using (name) where type <> all (types)
 union all
select format('column %s has a default', name)
  from columns join expected using (name) where atthasdef and name not in ('id', 'created_at')
 union all
-- The column order must match, because a writer's INSERT without a column list depends on it.
select 'the columns are not in the order id, aggregate_id, topic, payload, created_at, published_at'
  from columns join expected using (name)
having count(*) = 6 and array_agg(name order by attnum) <> array(select name from expected)
 union all
select 'column id does not own a sequence'
  from columns where name = 'id' and pg_get_serial_sequence('outbox', name) is null
 union all
-- Refuse a sequence that does not increment by 1. Such a sequence suggests that writers reserve ranges of ids, as
-- Hibernate does. The ids would then not follow the order of the events.
select format('its sequence increments by %s', seqincrement)
  from columns, pg_sequence
 where name = 'id' and seqrelid = to_regclass(pg_get_serial_sequence('outbox', name)) and seqincrement <> 1
 union all
select format('it is in the publication %s', pubname)
  from pg_publication_tables, old
      where tablename = relname and quote_ident(schemaname) = relnamespace::regnamespace::text
 union all
select format('the function %s exists', p.oid::regprocedure)
  from pg_proc p, old where pronamespace = relnamespace and proname in ('outbox_append', 'outbox_append_bytes')
 union all
select 'the functions of an earlier Brew outbox remain; run: drop function ' || string_agg(p.oid::regprocedure::text, ', ')
  from pg_proc p, old
 where pronamespace = relnamespace and to_regproc('outbox_set_source') is not null
   and proname = any (:functions)
having count(*) > 0
 union all
select 'the primary key is not id'
  from old where not exists (select
    from pg_constraint where conrelid = old.oid and contype = 'p' and conkey = (table id_only))
 union all
select 'it is not a plain table'
  from old where relkind <> 'r' or exists (select from pg_inherits where old.oid in (inhrelid, inhparent))
 union all
select 'it has row-level security' from old where relrowsecurity
 union all
select format('this login is not a member of its owner, %s', relowner::regrole)
  from old where not pg_has_role(relowner, 'usage')
 union all
select 'this login lacks CREATE on the database, for a staging schema'
    where not has_database_privilege(current_database(), 'create')
 union all
select format('it has the unique index %s', indexrelid::regclass)
  from pg_index, old where indrelid = old.oid and indisunique and not indisprimary
 union all
select distinct format('%s depends on it', pg_describe_object(classid, objid, 0))
  from pg_depend, old
 where (refclassid, refobjid) in (('pg_class'::regclass, old.oid), ('pg_type'::regclass, old.reltype))
   and case classid
       when 'pg_constraint'::regclass then (select contype not in ('p', 'n', 'u') from pg_constraint where oid = objid)
       when 'pg_trigger'::regclass
           then (select not tgisinternal and tgname !~ '^brew_adopt' from pg_trigger where oid = objid)
       else classid = any ('{pg_rewrite, pg_proc}'::regclass[])
       end
