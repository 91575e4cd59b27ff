-- Returns a version string that changes whenever the publication or its list of tables is altered.
select array(select p.xmin::text || '/' || r.xmin::text
               from pg_publication p join pg_publication_rel r on r.prpubid = p.oid
              where p.pubname = 'brew_outbox' and r.prrelid = 'outbox'::regclass)::text
