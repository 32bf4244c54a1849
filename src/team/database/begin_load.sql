-- psql runs this before the script of pg_restore, with the dump's schema in the variable `source`.
BEGIN;

-- With `--schema`, pg_restore does not create the schema itself.
SELECT format('CREATE SCHEMA %I', :'source') WHERE to_regnamespace(quote_ident(:'source')) IS NULL \gexec
