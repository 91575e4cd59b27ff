-- Stores that the member $2 of consumer $1 uses this incarnation of the database. Nothing removes the entry of a member
-- that has left, so only the newest entries are kept. A running member stores its entry again if it drops out.
update inbox_consumers set members = (entry || members)[:500]
  from concat($2, '@', (:incarnation)) as entry
 where consumer = $1 and entry <> all (members)
