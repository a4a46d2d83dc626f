#!/bin/sh
# Prints the parts of pg_catalog that the server takes from PostgreSQL. PGHOST and related
# variables must name a PostgreSQL 15 server whose template1 is unchanged since initdb:
#   programs/sql/postgresql15.sh > programs/sql/src/engine/postgresql15.txt
PGDATABASE=template1 exec psql -XAtq -F ' ' -v ON_ERROR_STOP=1 <<'SQL'
SET search_path = pg_catalog;
SELECT 'aggregates', string_agg(DISTINCT proname, ' ') FROM pg_proc WHERE prokind = 'a';
SELECT 'reserved', string_agg(word, ' ' ORDER BY word) FROM pg_get_keywords()
  WHERE catcode IN ('R', 'T');
-- pg_settings omits a few.
SELECT 'settings', string_agg(lower(name), ' ' ORDER BY name),
  'is_superuser role seed session_authorization' FROM pg_settings;
-- Each column is NAME:TYPE, followed by ! if it is NOT NULL.
SELECT 'relation', relname, oid, (SELECT string_agg(attname || ':' || atttypid
    || CASE WHEN attnotnull THEN '!' ELSE '' END, ' ' ORDER BY attnum)
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0)
  FROM pg_class c WHERE relname = ANY ('{pg_am, pg_attrdef, pg_attribute, pg_auth_members, pg_class,
    pg_collation, pg_constraint, pg_database, pg_description, pg_enum, pg_extension, pg_index,
    pg_inherits, pg_namespace, pg_opclass, pg_policy, pg_proc, pg_publication,
    pg_publication_namespace, pg_publication_rel, pg_roles, pg_sequence, pg_statistic_ext,
    pg_tables, pg_tablespace, pg_trigger, pg_type}') ORDER BY relname;
-- Rows are SQLite value lists. Those of pg_type end with the SQL name of the type.
SELECT 'row pg_am', format('(%s,%L,%s,%L)', oid, amname, amhandler::oid, amtype)
  FROM pg_am ORDER BY oid;
SELECT 'row pg_type', '(' || concat_ws(',', oid, quote_literal(typname), typnamespace, typowner,
    typlen, typbyval::int, quote_literal(typtype::text), quote_literal(typcategory::text),
    typispreferred::int, typisdefined::int, quote_literal(typdelim::text), typrelid,
    typsubscript::oid, typelem, typarray, typinput::oid, typoutput::oid, typreceive::oid,
    typsend::oid, typmodin::oid, typmodout::oid, typanalyze::oid, quote_literal(typalign::text),
    quote_literal(typstorage::text), typnotnull::int, typbasetype, typtypmod, typndims,
    typcollation, 'NULL,NULL,NULL',
    quote_literal(format_type(oid, NULL))) || ')'
  FROM pg_type WHERE typnamespace = 11 AND typtype <> 'c'
    AND typelem NOT IN (SELECT oid FROM pg_type WHERE typtype = 'c') ORDER BY oid;
SQL
