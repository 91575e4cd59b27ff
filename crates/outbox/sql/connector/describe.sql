-- Describes the table of the Relation message $4 as JSON. Returns no row unless the table is captured. The other
-- parameters go to is_captured.sql. Like Debezium, this takes defaults and NOT NULL from today's catalog.
with columns as (
    select *
      from rows from (jsonb_to_recordset($4::jsonb -> 'columns') as (name text, type_id oid, type_modifier integer))
           with ordinality)
select jsonb_build_object('schema', candidate.schema, 'name', candidate.name, 'columns', array(
           select jsonb_build_object(
                      'name', columns.name,
                      'type_name', case t.typtype when 'e' then 'enum' else coalesce(t.typname, 'text') end,
                      'type_modifier', greatest(columns.type_modifier, declared.typtypmod),
                      'labels', (select string_agg(enumlabel, ',' order by enumsortorder)
                                   from pg_enum where enumtypid = t.oid),
                      'is_optional', attnotnull is not true and declared.typnotnull is not true,
                      'default', case attgenerated when '' then pg_get_expr(adbin, 0) end)
             from columns
             left join pg_type declared on declared.oid = columns.type_id
             left join pg_type t on t.oid = coalesce(nullif(declared.typbasetype, 0), declared.oid)
             left join pg_attribute on attrelid = candidate.id and attname = columns.name
             left join pg_attrdef on adrelid = attrelid and adnum = attnum
            order by ordinality))
  from (select *, array(select name from columns) as column_names
          from jsonb_to_record($4::jsonb) as relation (id oid, schema text, name text)) candidate
 where :is_captured
