-- Creates a database and a role for each service, and a role for the publisher. Each service owns its tables, which suits
-- development. production/roles.sql creates least-privilege roles instead.
--
-- Run it once with psql, as a superuser or as an administrator with CREATEROLE and CREATEDB. Passwords come from the
-- environment, and all are required.
\getenv order_service ORDER_SERVICE_PASSWORD
\getenv inventory_service INVENTORY_SERVICE_PASSWORD
\getenv payment_service PAYMENT_SERVICE_PASSWORD
\getenv payment_gateway PAYMENT_GATEWAY_PASSWORD
\getenv outbox_publisher OUTBOX_PUBLISHER_PASSWORD

create role order_service login password :'order_service';
create role inventory_service login password :'inventory_service';
create role payment_service login password :'payment_service';
create role payment_gateway login password :'payment_gateway';
create role outbox_publisher login password :'outbox_publisher';

-- An administrator who is not a superuser must be a member of a role to create a database for it.
select 'grant order_service, inventory_service, payment_service, payment_gateway to current_user'
 where not current_setting('is_superuser')::boolean \gexec

create database order_service owner order_service;
create database inventory_service owner inventory_service;
create database payment_service owner payment_service;
create database payment_gateway owner payment_gateway;

-- Revoke the default privilege that lets every role connect to every database. The databases postgres and template1 are
-- changed only if a superuser runs this script, because on a hosted server the hosting company manages them.
revoke all on database order_service, inventory_service, payment_service, payment_gateway from public;
select 'revoke all on database postgres, template1 from public' where current_setting('is_superuser')::boolean \gexec

-- Make the publisher's sessions act as the role of the service that owns the database. Only a table's owner can create
-- and drop its partitions, and a partition with another owner would make the service's next migration fail.
grant order_service, inventory_service, payment_service to outbox_publisher;
alter role outbox_publisher in database order_service set role to order_service;
alter role outbox_publisher in database inventory_service set role to inventory_service;
alter role outbox_publisher in database payment_service set role to payment_service;
