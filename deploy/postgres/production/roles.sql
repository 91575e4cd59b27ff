-- Creates the least-privilege roles and the databases of the three services. docs/shop/security.md describes the roles.
-- Run it with psql 15 or later, as a superuser or as an administrator with CREATEROLE and CREATEDB.
--
-- Each new login role takes its password from the environment. Existing roles keep their passwords, and existing
-- databases keep their owners, so the script can be run again. The role brew_tools is created only if
-- BREW_TOOLS_PASSWORD is set.
\set ON_ERROR_STOP on

-- Default each password to the empty string, because \getenv leaves a psql variable unchanged if the environment
-- variable is not set.
\set order_service ''
\set order_service_owner ''
\set inventory_service ''
\set inventory_service_owner ''
\set payment_service ''
\set payment_service_owner ''
\set outbox_publisher ''
\set brew_tools ''
\getenv order_service ORDER_SERVICE_PASSWORD
\getenv order_service_owner ORDER_SERVICE_OWNER_PASSWORD
\getenv inventory_service INVENTORY_SERVICE_PASSWORD
\getenv inventory_service_owner INVENTORY_SERVICE_OWNER_PASSWORD
\getenv payment_service PAYMENT_SERVICE_PASSWORD
\getenv payment_service_owner PAYMENT_SERVICE_OWNER_PASSWORD
\getenv outbox_publisher OUTBOX_PUBLISHER_PASSWORD
\getenv brew_tools BREW_TOOLS_PASSWORD
\set services '{order_service, inventory_service, payment_service}'

begin;
set local client_min_messages = warning;

select case when password <> '' then format('create role %I login password %L', name, password)
            else format('do $$ begin raise exception ''%s_PASSWORD is not set''; end $$', upper(name)) end
  from (values ('order_service', :'order_service'),
               ('order_service_owner', :'order_service_owner'),
               ('inventory_service', :'inventory_service'),
               ('inventory_service_owner', :'inventory_service_owner'),
               ('payment_service', :'payment_service'),
               ('payment_service_owner', :'payment_service_owner'),
               ('outbox_publisher', :'outbox_publisher'),
               ('brew_tools', :'brew_tools')) as logins (name, password)
 where to_regrole(name) is null and (name <> 'brew_tools' or password <> '') \gexec

select format('create role %s_outbox nologin', service)
  from unnest(:'services'::text[]) service
 where to_regrole(service || '_outbox') is null \gexec

select format('grant %1$s_outbox to %1$s_owner, outbox_publisher', service)
  from unnest(:'services'::text[]) service \gexec

select format('grant %1$s, %1$s_outbox to brew_tools', service)
  from unnest(:'services'::text[]) service
 where to_regrole('brew_tools') is not null \gexec

-- An administrator who is not a superuser must be a member of a role to create a database for it.
select format('grant %s_owner to current_user', service)
  from unnest(:'services'::text[]) service
 where not pg_has_role(service || '_owner', 'usage') \gexec

commit;

select format('create database %1$s owner %1$s_owner', service)
  from unnest(:'services'::text[]) service
 where not exists (select from pg_database where datname = service) \gexec

-- Limit who can connect to each database. Also make the publisher's sessions act as the role <service>_outbox, so that
-- new partitions belong to that role and migrations can alter them. A database that still belongs to its service's
-- login role is skipped here, because upgrade.sql converts it.
select format('grant connect on database %1$s to %1$s, %1$s_outbox', datname),
       format('revoke all on database %s from public', datname),
       format('alter role outbox_publisher in database %1$s set role to %1$s_outbox', datname)
  from pg_database
 where datname = any (:'services'::text[]) and datdba = to_regrole(datname || '_owner') \gexec
