-- Describes how the publication $4 delivers the captured tables to the slot $5, as the JSON of `Catalog`. The other
-- parameters go to is_captured.sql. src/connector/capture.rs replaces the placeholders that start with a colon.
-- Functions such as pg_partition_root would ignore the statement's snapshot, and race with a dropped partition.
with recursive publication as (
    select *, xmin as version from pg_publication where pubname = $4::text),
-- A catalog row that is older than this applies to all unread WAL.
horizon as materialized (
    select age(catalog_xmin) as age from pg_replication_slots where slot_name = $5::text),
captured as materialized (
    select id
      from (select c.oid as id, nspname as schema, relname as name,
                   array(select attname::text from pg_attribute where attrelid = c.oid) as column_names
              from pg_class c join pg_namespace n on n.oid = relnamespace
             where relkind in ('r', 'p')) candidate
     where :is_captured),
ancestors as (
    select id from captured
     union
    select inhparent from ancestors join pg_inherits on inhrelid = id join pg_class on oid = id where relispartition),
-- Every table in the partition tree of a captured table, with the path from its root.
tree as (
    select id, array[id] as path from ancestors join pg_class on oid = id where not relispartition
     union all
    select inhrelid, path || inhrelid
      from tree join pg_inherits on inhparent = id join pg_class on oid = inhrelid where relispartition),
-- The catalog rows that put those tables in the publication. A new row filter or column list replaces such a row.
entries as materialized (
    select id, ancestor, depth, entry.*, age(written) > (select age from horizon) is true as is_settled
      from tree, unnest(path) with ordinality as step (ancestor, depth), publication p,
           lateral (select p.oid as entry, p.version as written, false as is_filtered, false as has_row_filter
                     where p.puballtables
                     union all
                    select oid, xmin, jsonb_strip_nulls(to_jsonb(r)) ?| '{prqual,prattrs}',
                           -- pg_get_expr would give the filter's text, but it locks the table.
                           to_jsonb(r) ->> 'prqual' is not null
                      from pg_publication_rel r where prpubid = p.oid and prrelid = ancestor
                    :schema_entries) entry),
published as (
    select id, path, bool_or(is_settled) as is_settled, (array_agg(ancestor order by depth))[1] as top,
           jsonb_agg(jsonb_build_object(
               'id', entry::bigint, 'is_settled', is_settled, 'is_filtered', is_filtered, 'has_row_filter', has_row_filter,
               -- A table's row type is written when the table is created or renamed. A new owner writes it too, but
               -- together with the TOAST table.
               'timing', case when not is_settled then (
                   select case when bool_or(naming.xmin = written) then 'WithName'
                               when bool_or(age(naming.xmin) between 0 and age(written)
                                            and naming.xmin is distinct from toast.xmin) then 'BeforeName' end
                     from (select t.xmin from pg_class c join pg_type t on t.oid = reltype where c.oid = any (path)
                            union all select xmin from pg_inherits where inhrelid = any (path)) naming
                     left join pg_class toast on toast.oid = (select reltoastrelid from pg_class where oid = id)) end))
               filter (where entry is not null) as entries
      from tree left join entries using (id) group by id, path),
leaves as (
    select id::bigint, path::bigint[], id::regclass::text as name, coalesce(entries, '[]') as entries, omission,
           (select format('%I.%I', nspname, relname) from pg_class root join pg_namespace n on n.oid = relnamespace
             where root.oid = path[1]) as root_name,
           -- The statistics lag, and a vacuum or TRUNCATE resets the size. The size comes last, because it takes a lock.
           case when omission is null and is_settled then false
                when relfilenode <> id or pg_stat_get_tuples_inserted(id) > 0 then false
                else coalesce(pg_relation_size(id), 0) = 0 end as is_unused
      from published join pg_class on oid = id,
           lateral (select case when relpersistence <> 'p' or relkind = 'f' then 'Unlogged'
                                when top is null then 'Unpublished'
                                when case when (select pubviaroot from publication) then top else id end
                                     not in (select id from captured) then 'Unlisted' end as omission) found
     where relkind <> 'p')
select jsonb_build_object(
           'tables', array(select id::bigint from captured order by id),
           'has_list', cardinality($2::text[]) = 0,
           'cluster', (select system_identifier from pg_control_system()),
           'publication_version',
               concat(p.oid || '/' || version, array(select distinct entry from entries order by 1)),
           'publication', jsonb_build_object(
               'name', $4::text, 'id', p.oid::bigint, 'version', version::text, 'owner', pubowner::bigint,
               'options', concat(pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot)),
           'has_inserts', pubinsert is true,
           'is_settled', age(version) > (select age from horizon) is true,
           'leaves', array(select to_jsonb(leaves) from leaves order by id))
  from (select) one left join publication p on true
