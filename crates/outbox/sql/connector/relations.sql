-- Returns the Relation message that each of the tables $1 would have now, as JSON.
select jsonb_build_object('id', c.oid, 'schema', nspname, 'name', relname, 'columns', array(
           select jsonb_build_object('name', attname, 'type_id', atttypid, 'type_modifier', atttypmod)
             from pg_attribute
            where attrelid = c.oid and attnum > 0 and not attisdropped and attgenerated = ''
            order by attnum))
  from pg_class c join pg_namespace n on n.oid = relnamespace
 where c.oid = any ($1::oid[])
 order by nspname, relname
