#!/bin/sh
# Writes what the engine has to know of PostgreSQL: its types, casts, operators, functions and
# relations. PGHOST and so on name a server of PostgreSQL 15 whose template1 is as initdb made it:
#   bindings/sql/postgresql15.sh > bindings/sql/src/engine/postgresql15.txt
PGDATABASE=template1 exec psql -XAtq -v ON_ERROR_STOP=1 <<'SQL'
SET search_path = pg_catalog;
CREATE TEMP VIEW kept AS SELECT t.* FROM pg_type t
  LEFT JOIN pg_type e ON e.oid = t.typelem AND t.typcategory = 'A'
  WHERE t.oid < 16384 AND t.typtype <> 'c' AND coalesce(e.typtype, 'b') <> 'c';
\pset fieldsep ' '
SELECT 'procedure', p.oid, p.proname FROM pg_proc p WHERE oid IN (SELECT unnest(ARRAY[typsubscript,
  typinput, typoutput, typreceive, typsend, typmodin, typmodout, typanalyze]::oid[]) FROM kept)
  OR oid IN (SELECT amhandler FROM pg_am) ORDER BY p.oid;
SELECT 'cast', s.typname, t.typname, c.castcontext, c.castmethod
  FROM pg_cast c JOIN kept s ON s.oid = castsource JOIN kept t ON t.oid = casttarget ORDER BY 2, 3;
SELECT 'operator', o.oprname, coalesce(l.typname, '-'), r.typname, t.typname
  FROM pg_operator o LEFT JOIN kept l ON l.oid = oprleft JOIN kept r ON r.oid = oprright
  JOIN kept t ON t.oid = oprresult ORDER BY 2, 3, 4;
-- Letters: kind, s for a set, v for a variadic one; then the number of defaults.
SELECT 'function', proname, prokind::text || CASE WHEN proretset THEN 's' ELSE '' END
  || CASE WHEN provariadic <> 0 THEN 'v' ELSE '' END || pronargdefaults, r.typname,
  (SELECT string_agg(a.typname, ' ' ORDER BY n) FROM unnest(proargtypes::oid[]) WITH ORDINALITY x(t, n)
    JOIN kept a ON a.oid = t)
  FROM pg_proc p JOIN kept r ON r.oid = prorettype
  LEFT JOIN pg_description d ON d.objoid = p.oid AND d.classoid = 'pg_proc'::regclass
  WHERE p.oid < 16384 AND prokind <> 'p'
  AND (coalesce(d.description, '') !~ '^(implementation of|I/O|less-equal-greater|sort support|hash)'
    OR proname = 'starts_with')
  AND NOT proargtypes::oid[] && ARRAY['internal', 'cstring']::regtype[]::oid[]
  AND prorettype NOT IN ('internal'::regtype, 'trigger'::regtype, 'event_trigger'::regtype)
  ORDER BY proname, pronargs, proargtypes::text;
SELECT 'relation', n.nspname, c.relname, c.oid, c.relkind, (SELECT string_agg(a.attname || ' '
    || t.typname || CASE WHEN attnotnull THEN '!' ELSE '' END, ' ' ORDER BY attnum)
    FROM pg_attribute a JOIN kept t ON t.oid = atttypid WHERE attrelid = c.oid AND attnum > 0)
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'v')
  AND nspname IN ('pg_catalog', 'information_schema') AND c.oid < 16384 ORDER BY 2, 3;
\pset fieldsep '\t'
\pset null '\\N'
SELECT 'row', 'pg_type', oid, typname, typnamespace, typowner, typlen, typbyval, typtype,
  typcategory, typispreferred, typisdefined, typdelim, typrelid, typsubscript::oid, typelem,
  typarray, typinput::oid, typoutput::oid, typreceive::oid, typsend::oid, typmodin::oid,
  typmodout::oid, typanalyze::oid, typalign, typstorage, typnotnull, typbasetype, typtypmod,
  typndims, typcollation, typdefaultbin, typdefault, typacl FROM kept ORDER BY oid;
SELECT 'row', 'pg_am', oid, amname, amhandler::oid, amtype FROM pg_am ORDER BY oid;
SELECT 'row', 'pg_collation', * FROM pg_collation WHERE collname IN ('default', 'C', 'POSIX');
SELECT 'row', 'pg_get_keywords', * FROM pg_get_keywords() ORDER BY word;
SQL
