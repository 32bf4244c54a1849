-- psql runs this after the script of pg_restore, which has cleared the search path.
RESET search_path;

-- The replica uses its role's current schema, which may not be the dump's. The schema `source` can also hold
-- objects of others, so only those that this transaction has created are moved.
SELECT format('ALTER %s %s SET SCHEMA %I', kind, name, current_schema())
FROM (
    SELECT 'TABLE', oid::regclass::text, relnamespace, xmin FROM pg_class WHERE relkind IN ('r', 'p', 'v')
    UNION ALL
    SELECT 'ROUTINE', oid::regprocedure::text, pronamespace, xmin FROM pg_proc
) AS objects (kind, name, namespace, created_by)
WHERE namespace = to_regnamespace(quote_ident(:'source'))
    AND created_by = pg_current_xact_id()::xid
    AND current_schema() <> :'source' \gexec

SELECT format('DROP SCHEMA %I', nspname) FROM pg_namespace
WHERE xmin = pg_current_xact_id()::xid
    AND NOT EXISTS (
        SELECT FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_namespace.oid
    ) \gexec

-- This fails, and so cancels the load, if the replica would not find its history.
SELECT FROM replica_meta;

COMMIT;
