-- How the publication $1 is configured. Returns no row if the publication does not exist.
select p.pubinsert and not p.pubupdate and not p.pubdelete and not p.pubtruncate as inserts_only,
       p.pubviaroot as via_root,
       exists (select from pg_publication_rel r where r.prpubid = p.oid and r.prrelid = 'outbox'::regclass) as has_outbox,
       -- Whether the publication has a row filter, a column list, or another schema's outbox table. The row filter and
       -- the column list are read through to_jsonb, because the catalog has prqual and prattrs only since Postgres 15.
       exists (select from pg_publication_rel r join pg_class c on c.oid = r.prrelid
                where r.prpubid = p.oid and c.relname = 'outbox'
                  and (c.oid <> 'outbox'::regclass or jsonb_strip_nulls(to_jsonb(r)) ?| '{prqual, prattrs}'))
           as filtered_or_shared
  from pg_publication p where p.pubname = $1
