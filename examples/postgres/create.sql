-- Creates a replica's database, the role that owns it, and a role with which Grafana can only read it.
-- Run it with psql as an administrator. It can also be run again, and on a database that a replica already uses.
--
--     psql postgres --file create.sql --set database=quorate --set replica=quorate --set reader=grafana

\set ON_ERROR_STOP on

SELECT format('CREATE ROLE %I LOGIN', name) FROM unnest(ARRAY[:'replica', :'reader']) AS name
WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = name) \gexec

-- The administrator of a managed service is no superuser, and can act only for roles that it belongs to.
SELECT format('GRANT %I TO CURRENT_USER', :'replica') WHERE NOT pg_has_role(:'replica', 'USAGE') \gexec

SELECT format('CREATE DATABASE %I OWNER %I TEMPLATE template0 ENCODING UTF8', :'database', :'replica')
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'database') \gexec

GRANT CONNECT ON DATABASE :"database" TO :"reader";
-- A query that keeps running would prevent the replica from dropping expired days.
ALTER ROLE :"reader" IN DATABASE :"database" SET statement_timeout = '30s';

\connect :"database"

-- In Postgres 14, every role may create tables.
GRANT USAGE, CREATE ON SCHEMA public TO :"replica";
REVOKE CREATE ON SCHEMA public FROM PUBLIC;

GRANT USAGE ON SCHEMA public TO :"reader";
GRANT SELECT ON ALL TABLES IN SCHEMA public TO :"reader";
-- This covers the tables and views that the replica creates later: each day, and after an upgrade.
ALTER DEFAULT PRIVILEGES FOR ROLE :"replica" IN SCHEMA public GRANT SELECT ON TABLES TO :"reader";

SELECT has_schema_privilege(:'reader', 'public', 'CREATE') AS may_create \gset
\if :may_create
\warn 'The reader can still create tables. Ask a superuser to run this in the database: REVOKE CREATE ON SCHEMA public FROM PUBLIC'
\endif
