-- Enables binary payloads if the outbox has never had an event and no publisher is connected. In any other outbox, an
-- operator must first confirm that no publisher still runs the first release, which cannot send binary payloads.
with enabled as (
    update {schema}.outbox_control set binary_payloads = true
     where not binary_payloads
       and not exists (select from {schema}.outbox) and not exists (select from {schema}.outbox_prunes where rows > 0)
       and not exists (select from pg_stat_activity where datname = current_database() and application_name = 'brew-relay')
    returning true)
insert into {schema}.outbox_decisions (action, by_whom, why)
select 'enable-binary', current_user, 'a bridge was created for an unused outbox' from enabled;
