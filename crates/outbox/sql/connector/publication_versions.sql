-- Counts the stored versions of the row of the publication with OID $1. No snapshot sees the old ones, but currtid2
-- leads from each of them to the current one. A row has a 64-byte name, which limits the rows in a block.
select count(*)
  from pg_publication p,
       cast(current_setting('block_size') as int) block_size,
       generate_series(0, pg_relation_size('pg_catalog.pg_publication') / block_size - 1) block,
       generate_series(1, block_size / 64) item
 where p.oid = $1 and p.ctid = currtid2('pg_catalog.pg_publication', format('(%s,%s)', block, item)::tid)
