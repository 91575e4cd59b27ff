-- Compares the captured tables with the publication $4. The other parameters are those of is_captured.sql.
-- src/connector/capture.rs replaces the placeholders that start with a colon. The query locks no table.
with publication as (
    select *, xmin as version from pg_publication where pubname = $4::text),
captured as materialized (
    select id
      from (select c.oid as id, nspname as schema, relname as name,
                   array(select attname::text from pg_attribute where attrelid = c.oid) as column_names
              from pg_class c join pg_namespace n on n.oid = relnamespace
             where relkind in ('r', 'p')) candidate
     where :is_captured),
-- Each captured table and each table of its partition tree, paired with itself and with its ancestors.
lineage as materialized (
    select c.oid as id, c.relkind, c.relpersistence, coalesce(ancestor.relid, c.oid) as ancestor, ancestor.height
      from pg_class c
      left join pg_partition_ancestors(c.oid) with ordinality as ancestor (relid, height) on true
     where c.relkind in ('r', 'p', 'f')
       and (c.oid in (select id from captured)
            or c.relispartition and pg_partition_root(c.oid) in (select pg_partition_root(id) from captured))),
-- The catalog rows that put those tables in the publication. A new row filter or column list replaces such a row.
entries as materialized (
    select lineage.*, entry.oid as entry
      from lineage, publication p,
           lateral (select p.oid where p.puballtables
                     union all select oid from pg_publication_rel where prpubid = p.oid and prrelid = ancestor
                    :schema_entries) entry),
omitted as (
    select leaf.id::regclass::text as name,
           case when leaf.relpersistence <> 'p' or leaf.relkind = 'f' then 'writes no WAL'
                when top.ancestor is null then 'is not in the publication'
                when case when p.pubviaroot then top.ancestor else leaf.id end not in (select id from captured)
                    then 'is published under a name that table.include.list does not match'
           end as reason
      from publication p, lineage leaf
      left join (select distinct on (id) id, ancestor from entries order by id, height desc) top using (id)
     where leaf.id = leaf.ancestor and leaf.relkind <> 'p')
select array(select id from captured order by id) as tables,
       (select system_identifier from pg_control_system()) as cluster,
       concat((select oid || '/' || version from publication), array(select distinct entry from entries order by 1))
           as publication_version,
       case when not exists (select from publication) then format('the publication %s does not exist', $4)
            when not (select pubinsert from publication) then format('the publication %s omits inserts', $4)
            else (select format('the table %s %s', name, reason) from omitted where reason is not null limit 1)
       end as omission
