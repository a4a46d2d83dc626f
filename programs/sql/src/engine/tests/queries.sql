-- Supported queries: the result or the SQLSTATE must equal that of PostgreSQL.

SELECT * FROM tenure.locks ORDER BY token

SELECT * FROM runs ORDER BY run

SELECT m.* FROM members AS m ORDER BY name DESC

SELECT tenure.locks.key, locks.TOKEN AS "T" FROM tenure.locks ORDER BY "T" DESC LIMIT 2 OFFSET 1

SELECT count(*) FROM locks

SELECT count(*) AS n FROM locks WHERE metadata IS NULL LIMIT 1

SELECT count(*) FROM sessions

SELECT key FROM locks ORDER BY key

SELECT metadata FROM locks ORDER BY metadata

SELECT metadata FROM locks ORDER BY 1 DESC

SELECT metadata FROM locks ORDER BY metadata NULLS FIRST

SELECT metadata FROM locks ORDER BY metadata DESC NULLS LAST

SELECT holder AS key, key AS holder FROM locks ORDER BY (key), locks.key

SELECT key FROM locks ORDER BY waiters > 0, held_ms, token LIMIT NULL OFFSET NULL

SELECT key FROM locks LIMIT 0

SELECT key FROM locks ORDER BY 1 LIMIT ALL OFFSET 4

SELECT key, key LIKE 'i%', key ILIKE 'i%', key NOT LIKE 'jobs_%', key LIKE 'jobs\_%' FROM locks ORDER BY 1

SELECT metadata LIKE '100!%' ESCAPE '!', metadata LIKE '', metadata NOT ILIKE NULL FROM locks ORDER BY token

SELECT 'é' LIKE '_', 'É' ILIKE 'é', E'a\nb' LIKE 'a_b', 'a.b' LIKE 'a.b', 'axb' LIKE 'a.b', '[a]*' LIKE '[a]*', 'a\' LIKE 'a\' ESCAPE ''

SELECT key FROM locks WHERE key ~ '^(orders/.*|Inv.*s)$' AND key !~ 'arch' ORDER BY 1

SELECT key FROM locks WHERE token = '17' OR NOT (waiters <> 2 AND holder != 'db-2') ORDER BY 1

SELECT key FROM locks WHERE token IN (17, '19', 5000000000) AND held_ms NOT BETWEEN -1 AND 7 ORDER BY 1

SELECT metadata NOT IN ('eu', NULL), metadata IN ('eu', ''), metadata < 'a' FROM locks ORDER BY token

SELECT name FROM members WHERE leader OR voter = 'f' OR behind IS NULL ORDER BY 1

SELECT run FROM runs WHERE progress > 0.1 AND progress <= 1 ORDER BY progress DESC

SELECT run FROM runs WHERE tick > '2026-01-01 03:04:06.028+01' AND tick < timestamptz '2026-01-02' ORDER BY tick

SELECT '2026-01-01T00:00:00.120Z'::timestamptz, '1969-12-31 23:59:59.5-05:30'::timestamptz

SELECT 1, -2147483648, 2147483648, -9223372036854775808, true, NULL, 'it''s', 7::int2, CAST('a' AS varchar)

SELECT 1e15::float8, 123456789012345::float8, 0.0001::float8, (-0.00001234)::float8, 0::float8, 1.5e300::float8

SELECT 9007199254740993 = 9007199254740992::float8, '10' < '9', 10 < '9'

SELECT key || '@' || metadata, CASE WHEN waiters > 1 THEN 'busy' END, CASE mode WHEN 'shared' THEN key ELSE holder END FROM locks ORDER BY token

SELECT current_schema, current_schema(), current_database(), current_user, (current_schemas(true))[1], pg_advisory_unlock_all()

SELECT key FROM locks WHERE token = 'abc'

SELECT 1 WHERE 1 = '3000000000'

SELECT kye FROM locks

SELECT * FROM tenure.loks

SELECT count(*) FROM pg_index WHERE indrelid = 'tenure.locks'::regclass

SELECT tablename, hasindexes FROM pg_tables WHERE schemaname = 'tenure' ORDER BY 1

SELECT typname, oid, typarray, oid::regtype::text AS regtype, typdelim FROM pg_type t WHERE t.oid = to_regtype('bigint') OR oid = to_regtype('hstore')

SELECT obj_description('tenure.locks'::regclass, 'pg_class'), col_description('locks'::regclass, 2)

SELECT n FROM generate_series(1, 3) n WHERE EXISTS (SELECT 1 FROM generate_series(2, n) m) ORDER BY n DESC

SELECT replace('abab', 'ab', 'é'), replace('aaa', 'aa', ''), replace('a', '', 'b'), replace('a', '', NULL)

SELECT key AS current_schema FROM locks ORDER BY current_schema, token DESC

SELECT key LIKE 'jobs_%' ESCAPE CASE WHEN token = 21 THEN 'j' ELSE '_' END FROM locks ORDER BY token

-- Catalog queries, as psql and JDBC send them.

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 't' THEN 'TOAST table' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' WHEN 'I' THEN 'partitioned index' END as "Type",
pg_catalog.pg_get_userbyid(c.relowner) as "Owner"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_catalog.pg_am am ON am.oid = c.relam
WHERE c.relkind IN ('r','p','v','m','S','f','')
AND n.nspname <> 'pg_catalog'
AND n.nspname !~ '^pg_toast'
AND n.nspname <> 'information_schema'
AND pg_catalog.pg_table_is_visible(c.oid)
ORDER BY 1,2

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 't' THEN 'TOAST table' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' WHEN 'I' THEN 'partitioned index' END as "Type",
pg_catalog.pg_get_userbyid(c.relowner) as "Owner"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_catalog.pg_am am ON am.oid = c.relam
WHERE c.relkind IN ('r','p','')
AND n.nspname <> 'pg_catalog'
AND n.nspname !~ '^pg_toast'
AND n.nspname <> 'information_schema'
AND pg_catalog.pg_table_is_visible(c.oid)
ORDER BY 1,2

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 't' THEN 'TOAST table' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' WHEN 'I' THEN 'partitioned index' END as "Type",
pg_catalog.pg_get_userbyid(c.relowner) as "Owner"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_catalog.pg_am am ON am.oid = c.relam
WHERE c.relkind IN ('r','p','t','s','')
AND n.nspname OPERATOR(pg_catalog.~) '^(tenure)$' COLLATE pg_catalog.default
ORDER BY 1,2

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 't' THEN 'TOAST table' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' WHEN 'I' THEN 'partitioned index' END as "Type",
pg_catalog.pg_get_userbyid(c.relowner) as "Owner"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('v','')
AND n.nspname <> 'pg_catalog'
AND n.nspname !~ '^pg_toast'
AND n.nspname <> 'information_schema'
AND pg_catalog.pg_table_is_visible(c.oid)
ORDER BY 1,2

SELECT n.nspname AS "Name",
pg_catalog.pg_get_userbyid(n.nspowner) AS "Owner"
FROM pg_catalog.pg_namespace n
WHERE n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'
ORDER BY 1

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'S' THEN 'sequence' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' END as "Type",
pg_catalog.array_to_string(c.relacl, E'\n') AS "Access privileges",
pg_catalog.array_to_string(ARRAY(
SELECT attname || E':\n  ' || pg_catalog.array_to_string(attacl, E'\n  ')
FROM pg_catalog.pg_attribute a
WHERE attrelid = c.oid AND NOT attisdropped AND attacl IS NOT NULL
), E'\n') AS "Column privileges",
pg_catalog.array_to_string(ARRAY(
SELECT polname
|| CASE WHEN NOT polpermissive THEN
E' (RESTRICTIVE)'
ELSE '' END
|| CASE WHEN polcmd != '*' THEN
E' (' || polcmd::pg_catalog.text || E'):'
ELSE E':'
END
|| CASE WHEN polqual IS NOT NULL THEN
E'\n  (u): ' || pg_catalog.pg_get_expr(polqual, polrelid)
ELSE E''
END
|| CASE WHEN polwithcheck IS NOT NULL THEN
E'\n  (c): ' || pg_catalog.pg_get_expr(polwithcheck, polrelid)
ELSE E''
END    || CASE WHEN polroles <> '{0}' THEN
E'\n  to: ' || pg_catalog.array_to_string(
ARRAY(
SELECT rolname
FROM pg_catalog.pg_roles
WHERE oid = ANY (polroles)
ORDER BY 1
), E', ')
ELSE E''
END
FROM pg_catalog.pg_policy pol
WHERE polrelid = c.oid), E'\n')
AS "Policies"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r','v','m','S','f','p')
AND n.nspname !~ '^pg_' AND pg_catalog.pg_table_is_visible(c.oid)
ORDER BY 1, 2

SELECT n.nspname as "Schema",
pg_catalog.format_type(t.oid, NULL) AS "Name",
pg_catalog.obj_description(t.oid, 'pg_type') as "Description"
FROM pg_catalog.pg_type t
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace
WHERE (t.typrelid = 0 OR (SELECT c.relkind = 'c' FROM pg_catalog.pg_class c WHERE c.oid = t.typrelid))
AND NOT EXISTS(SELECT 1 FROM pg_catalog.pg_type el WHERE el.oid = t.typelem AND el.typarray = t.oid)
AND n.nspname <> 'pg_catalog'
AND n.nspname <> 'information_schema'
AND pg_catalog.pg_type_is_visible(t.oid)
ORDER BY 1, 2

SELECT n.nspname as "Schema",
c.relname as "Name",
CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 't' THEN 'TOAST table' WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' WHEN 'I' THEN 'partitioned index' END as "Type",
pg_catalog.pg_get_userbyid(c.relowner) as "Owner"
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('S','')
AND n.nspname <> 'pg_catalog'
AND n.nspname !~ '^pg_toast'
AND n.nspname <> 'information_schema'
AND pg_catalog.pg_table_is_visible(c.oid)
ORDER BY 1,2

SELECT c.relchecks, c.relkind, c.relhasindex, c.relhasrules, c.relhastriggers, c.relrowsecurity, c.relforcerowsecurity, false AS relhasoids, c.relispartition, pg_catalog.array_to_string(c.reloptions || array(select 'toast.' || x from pg_catalog.unnest(tc.reloptions) x), ', ')
, c.reltablespace, CASE WHEN c.reloftype = 0 THEN '' ELSE c.reloftype::pg_catalog.regtype::pg_catalog.text END, c.relpersistence, c.relreplident, am.amname
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_class tc ON (c.reltoastrelid = tc.oid)
LEFT JOIN pg_catalog.pg_am am ON (c.relam = am.oid)
WHERE c.oid = 'tenure.locks'::regclass

SELECT a.attname,
pg_catalog.format_type(a.atttypid, a.atttypmod),
(SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true)
FROM pg_catalog.pg_attrdef d
WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef),
a.attnotnull,
(SELECT c.collname FROM pg_catalog.pg_collation c, pg_catalog.pg_type t
WHERE c.oid = a.attcollation AND t.oid = a.atttypid AND a.attcollation <> t.typcollation) AS attcollation,
a.attidentity,
a.attgenerated,
a.attstorage,
a.attcompression AS attcompression,
CASE WHEN a.attstattarget=-1 THEN NULL ELSE a.attstattarget END AS attstattarget,
pg_catalog.col_description(a.attrelid, a.attnum)
FROM pg_catalog.pg_attribute a
WHERE a.attrelid = 'tenure.locks'::regclass AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY a.attnum

SELECT pol.polname, pol.polpermissive,
CASE WHEN pol.polroles = '{0}' THEN NULL ELSE pg_catalog.array_to_string(array(select rolname from pg_catalog.pg_roles where oid = any (pol.polroles) order by 1),',') END,
pg_catalog.pg_get_expr(pol.polqual, pol.polrelid),
pg_catalog.pg_get_expr(pol.polwithcheck, pol.polrelid),
CASE pol.polcmd
WHEN 'r' THEN 'SELECT'
WHEN 'a' THEN 'INSERT'
WHEN 'w' THEN 'UPDATE'
WHEN 'd' THEN 'DELETE'
END AS cmd
FROM pg_catalog.pg_policy pol
WHERE pol.polrelid = 'tenure.locks'::regclass ORDER BY 1

SELECT pubname
, NULL
, NULL
FROM pg_catalog.pg_publication p
JOIN pg_catalog.pg_publication_namespace pn ON p.oid = pn.pnpubid
JOIN pg_catalog.pg_class pc ON pc.relnamespace = pn.pnnspid
WHERE pc.oid ='tenure.locks'::regclass and pg_catalog.pg_relation_is_publishable('tenure.locks'::regclass)
UNION
SELECT pubname
, pg_get_expr(pr.prqual, c.oid)
, (CASE WHEN pr.prattrs IS NOT NULL THEN
(SELECT string_agg(attname, ', ')
FROM pg_catalog.generate_series(0, pg_catalog.array_upper(pr.prattrs::pg_catalog.int2[], 1)) s,
pg_catalog.pg_attribute
WHERE attrelid = pr.prrelid AND attnum = prattrs[s])
ELSE NULL END) FROM pg_catalog.pg_publication p
JOIN pg_catalog.pg_publication_rel pr ON p.oid = pr.prpubid
JOIN pg_catalog.pg_class c ON c.oid = pr.prrelid
WHERE pr.prrelid = 'tenure.locks'::regclass
UNION
SELECT pubname
, NULL
, NULL
FROM pg_catalog.pg_publication p
WHERE p.puballtables AND pg_catalog.pg_relation_is_publishable('tenure.locks'::regclass)
ORDER BY 1

SELECT c.relchecks, c.relkind, c.relhasindex, c.relhasrules, c.relhastriggers, c.relrowsecurity, c.relforcerowsecurity, false AS relhasoids, c.relispartition, '', c.reltablespace, CASE WHEN c.reloftype = 0 THEN '' ELSE c.reloftype::pg_catalog.regtype::pg_catalog.text END, c.relpersistence, c.relreplident, am.amname
FROM pg_catalog.pg_class c
LEFT JOIN pg_catalog.pg_class tc ON (c.reltoastrelid = tc.oid)
LEFT JOIN pg_catalog.pg_am am ON (c.relam = am.oid)
WHERE c.oid = 'tenure.locks'::regclass

SELECT a.attname,
pg_catalog.format_type(a.atttypid, a.atttypmod),
(SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true)
FROM pg_catalog.pg_attrdef d
WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef),
a.attnotnull,
(SELECT c.collname FROM pg_catalog.pg_collation c, pg_catalog.pg_type t
WHERE c.oid = a.attcollation AND t.oid = a.atttypid AND a.attcollation <> t.typcollation) AS attcollation,
a.attidentity,
a.attgenerated
FROM pg_catalog.pg_attribute a
WHERE a.attrelid = 'tenure.locks'::regclass AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY a.attnum

SELECT NULL AS TABLE_CAT, n.nspname AS TABLE_SCHEM, c.relname AS TABLE_NAME,  CASE n.nspname ~ '^pg_' OR n.nspname = 'information_schema'  WHEN true THEN CASE  WHEN n.nspname = 'pg_catalog' OR n.nspname = 'information_schema' THEN CASE c.relkind   WHEN 'r' THEN 'SYSTEM TABLE'   WHEN 'v' THEN 'SYSTEM VIEW'   WHEN 'i' THEN 'SYSTEM INDEX'   ELSE NULL   END  WHEN n.nspname = 'pg_toast' THEN CASE c.relkind   WHEN 'r' THEN 'SYSTEM TOAST TABLE'   WHEN 'i' THEN 'SYSTEM TOAST INDEX'   ELSE NULL   END  ELSE CASE c.relkind   WHEN 'r' THEN 'TEMPORARY TABLE'   WHEN 'p' THEN 'TEMPORARY TABLE'   WHEN 'i' THEN 'TEMPORARY INDEX'   WHEN 'S' THEN 'TEMPORARY SEQUENCE'   WHEN 'v' THEN 'TEMPORARY VIEW'   ELSE NULL   END  END  WHEN false THEN CASE c.relkind  WHEN 'r' THEN 'TABLE'  WHEN 'p' THEN 'PARTITIONED TABLE'  WHEN 'i' THEN 'INDEX'  WHEN 'P' then 'PARTITIONED INDEX'  WHEN 'S' THEN 'SEQUENCE'  WHEN 'v' THEN 'VIEW'  WHEN 'c' THEN 'TYPE'  WHEN 'f' THEN 'FOREIGN TABLE'  WHEN 'm' THEN 'MATERIALIZED VIEW'  ELSE NULL  END  ELSE NULL  END  AS TABLE_TYPE, d.description AS REMARKS,  '' as TYPE_CAT, '' as TYPE_SCHEM, '' as TYPE_NAME, '' AS SELF_REFERENCING_COL_NAME, '' AS REF_GENERATION  FROM pg_catalog.pg_namespace n, pg_catalog.pg_class c  LEFT JOIN pg_catalog.pg_description d ON (c.oid = d.objoid AND d.objsubid = 0  and d.classoid = 'pg_class'::regclass)  WHERE c.relnamespace = n.oid  AND n.nspname LIKE 'tenure' AND c.relname LIKE '%' ORDER BY TABLE_TYPE,TABLE_SCHEM,TABLE_NAME

SELECT * FROM (SELECT n.nspname,c.relname,a.attname,a.atttypid,a.attnotnull OR (t.typtype = 'd' AND t.typnotnull) AS attnotnull,a.atttypmod,a.attlen,t.typtypmod,row_number() OVER (PARTITION BY a.attrelid ORDER BY a.attnum) AS attnum, nullif(a.attidentity, '') as attidentity,nullif(a.attgenerated, '') as attgenerated,pg_catalog.pg_get_expr(def.adbin, def.adrelid) AS adsrc,dsc.description,t.typbasetype,t.typtype  FROM pg_catalog.pg_namespace n  JOIN pg_catalog.pg_class c ON (c.relnamespace = n.oid)  JOIN pg_catalog.pg_attribute a ON (a.attrelid=c.oid)  JOIN pg_catalog.pg_type t ON (a.atttypid = t.oid)  LEFT JOIN pg_catalog.pg_attrdef def ON (a.attrelid=def.adrelid AND a.attnum = def.adnum)  LEFT JOIN pg_catalog.pg_description dsc ON (c.oid=dsc.objoid AND a.attnum = dsc.objsubid)  LEFT JOIN pg_catalog.pg_class dc ON (dc.oid=dsc.classoid AND dc.relname='pg_class')  LEFT JOIN pg_catalog.pg_namespace dn ON (dc.relnamespace=dn.oid AND dn.nspname='pg_catalog')  WHERE c.relkind in ('r','p','v','f','m') and a.attnum > 0 AND NOT a.attisdropped  AND n.nspname LIKE 'tenure' AND c.relname LIKE 'locks') c WHERE true  AND attname LIKE '%' ORDER BY nspname,c.relname,attnum

-- Queries that may be rejected, but must not return a different result.

SELECT key AS current_role FROM locks ORDER BY current_role, token DESC

SELECT current_role FROM (SELECT 1 AS current_role) x

SELECT * FROM current_user

SELECT key FROM locks user

SELECT current_user()

SELECT WHERE true

SELECT ctid FROM locks

SELECT postgres.tenure.locks.key FROM locks

SELECT postgres.tenure.locks.* FROM locks

SELECT (SELECT 1 LIMIT n) FROM generate_series(0, 1) n

SELECT '1' IN ('01', token) FROM locks

SELECT 9007199254740993 IN (9007199254740992, progress) FROM runs

SELECT CASE 9007199254740993::int8 WHEN 9007199254740992 THEN 1 WHEN 0::float8 THEN 2 END

SELECT 1 FROM pg_am a LEFT JOIN pg_namespace b

SELECT (SELECT string_agg(attname, ', ')) FROM pg_attribute, pg_enum

SELECT 1 FROM pg_enum UNION SELECT 1::int8 FROM pg_enum

SELECT sum(indrelid::int) FROM pg_index WHERE indrelid = 0

SELECT (SELECT max(i.indrelid)) FROM pg_index i WHERE indrelid = 0

SELECT 1 FROM pg_index WHERE indrelid = 0 GROUP BY ()

SELECT 1 FROM pg_index WHERE indrelid = 0 ORDER BY count(*)

SELECT (SELECT n FROM generate_series(1, 2) n)

SELECT metadata ISNULL FROM locks ORDER BY token

SELECT 1_000

SELECT 1 == 1

SELECT 'a' ~ 'a' || 'b'

SELECT 'ab' ~ 'a\b'

SELECT 'a' LIKE 'a\'

SELECT 70000::int2

SELECT 5::oid > -1

SELECT key FROM locks WHERE key = 1

SELECT key FROM locks WHERE token

SELECT key FROM locks WHERE token = 17.5

SELECT key FROM locks LIMIT -1

SELECT key FROM locks ORDER BY key FETCH FIRST 1 ROW ONLY

SELECT key FROM locks TABLESAMPLE SYSTEM (0)

SELECT key FROM ONLY locks ORDER BY 1

SELECT key INTO TEMP copy FROM locks WHERE nothing

SELECT count(*) FILTER (WHERE waiters > 0) FROM locks

SELECT key, count(*) FROM locks

SELECT 'NaN'::float8 > 1, '2026-01-01 00:00:60'::timestamptz

SELECT '2026-02-30'::timestamptz

SELECT E'\303\251', E'\x41\101\q'

SELECT U&'\0041'

SELECT count(*) FROM pg_namespace WHERE nspname = 'tenure' UNION ALL SELECT 2

SELECT * FROM tenure.locks ORDER BY token

SELECT key, holder FROM tenure.locks WHERE waiters > 0 ORDER BY key

SELECT l.key, l.holder, count(*) AS waiting, max(w.waited_ms) AS longest_ms FROM tenure.locks l JOIN tenure.waiters w USING (key) GROUP BY l.key, l.holder ORDER BY waiting DESC, 1 LIMIT 5

SELECT holder, count(*), sum(held_ms), avg(held_ms), min(key), max(waiters) FROM tenure.locks GROUP BY holder ORDER BY holder

SELECT count(*), count(metadata), count(DISTINCT holder) FROM tenure.locks

SELECT held_ms / 1000, held_ms / 1000.0, held_ms % 60, -held_ms FROM tenure.locks ORDER BY 1, 2

SELECT held_ms / (waiters - 1) FROM tenure.locks WHERE key = 'Invoices'

SELECT key FROM tenure.locks WHERE held_ms > 'abc'

SELECT key FROM tenure.locks WHERE key = 5

SELECT key FROM tenure.locks ORDER BY metadata, key

SELECT key FROM tenure.locks ORDER BY metadata DESC, key DESC

SELECT key FROM tenure.locks ORDER BY key

SELECT key FROM tenure.locks WHERE key LIKE 'jobs_%' ORDER BY 1

SELECT key FROM tenure.locks WHERE key LIKE 'jobs\_%' ORDER BY 1

SELECT key FROM tenure.locks WHERE key LIKE 'invoices'

SELECT key FROM tenure.locks WHERE key ILIKE 'invoices'

SELECT key || ' held by ' || holder FROM tenure.locks WHERE metadata IS NULL ORDER BY 1

SELECT key || metadata FROM tenure.locks ORDER BY 1

SELECT key || held_ms FROM tenure.locks ORDER BY 1

SELECT key, held_ms FROM tenure.locks GROUP BY key

SELECT key, sum(held_ms) FROM tenure.locks

SELECT key FROM tenure.locks JOIN tenure.waiters ON tenure.locks.key = tenure.waiters.key

SELECT kye FROM tenure.locks

SELECT "Key" FROM tenure.locks

SELECT key FROM tenure.lokcs

SELECT key FORM tenure.locks

SELECT holder FROM tenure.locks GROUP BY holder HAVING count(*) > 1 ORDER BY count(*) DESC, holder

SELECT CASE WHEN held_ms > 60000 THEN 'long' WHEN held_ms > 100 THEN 'short' ELSE 'new' END AS age, count(*) FROM tenure.locks GROUP BY age ORDER BY age

SELECT CASE holder WHEN 'db-1' THEN 1 ELSE 2.5 END, CASE WHEN false THEN 1 END FROM tenure.locks ORDER BY 1

SELECT key, row_number() OVER (PARTITION BY holder ORDER BY held_ms DESC), rank() OVER (ORDER BY waiters DESC), lag(key) OVER (ORDER BY token) FROM tenure.locks ORDER BY token

SELECT key, sum(waiters) OVER (ORDER BY token), avg(held_ms) OVER (PARTITION BY holder), lead(token, 2, 0) OVER (ORDER BY token) FROM tenure.locks ORDER BY token

WITH busy AS (SELECT key, waiters FROM tenure.locks WHERE waiters > 0), all_waiters AS (SELECT sum(waiters) AS total FROM busy) SELECT key, round(100.0 * waiters / total, 1) AS percent FROM busy, all_waiters ORDER BY percent DESC

SELECT name FROM tenure.members m WHERE NOT EXISTS (SELECT 1 FROM tenure.locks l WHERE l.holder = m.name) ORDER BY 1

SELECT name, (SELECT count(*) FROM tenure.locks l WHERE l.holder = m.name) AS locks FROM tenure.members m ORDER BY name

SELECT key FROM tenure.locks WHERE key IN (SELECT key FROM tenure.waiters WHERE waited_ms > 1000) ORDER BY 1

SELECT key FROM tenure.locks WHERE metadata NOT IN ('eu', NULL)

SELECT (SELECT key FROM tenure.locks)

SELECT (SELECT key FROM tenure.locks WHERE token = 17), (SELECT key FROM tenure.locks WHERE token = 0)

SELECT run, tick, tick + interval '90 minutes', tick - interval '1 day', date_trunc('hour', tick) FROM tenure.runs ORDER BY run

SELECT run, extract(epoch FROM tick), extract(hour FROM tick), tick::date FROM tenure.runs ORDER BY run

SELECT run, progress, progress * 100, round(progress * 100), progress::numeric FROM tenure.runs ORDER BY run

SELECT max(tick) - min(tick) FROM tenure.runs

SELECT count(*) FROM tenure.runs WHERE tick > '2026-01-01 02:00:00+00'

SELECT leader, voter, NOT leader, leader AND voter, behind IS NULL FROM tenure.members ORDER BY name

SELECT leader FROM tenure.members WHERE leader = 1

SELECT name FROM tenure.members WHERE behind < 5 OR behind IS NULL ORDER BY behind NULLS FIRST

SELECT m.name, l.key FROM tenure.members m LEFT JOIN tenure.locks l ON l.holder = m.name ORDER BY 1, 2

SELECT m.name, l.key FROM tenure.members m RIGHT JOIN tenure.locks l ON l.holder = m.name ORDER BY 1, 2

SELECT m.name, l.key FROM tenure.members m FULL JOIN tenure.locks l ON l.holder = m.name ORDER BY 1, 2

SELECT holder FROM tenure.locks UNION SELECT name FROM tenure.members ORDER BY 1

SELECT holder FROM tenure.locks EXCEPT SELECT name FROM tenure.members

SELECT holder FROM tenure.locks INTERSECT SELECT name FROM tenure.members ORDER BY holder DESC

SELECT DISTINCT holder, session FROM tenure.locks ORDER BY holder, session

VALUES (1, 'a'), (2, NULL), (3.5, 'c')

SELECT string_agg(key, ', ' ORDER BY key) FROM tenure.locks

SELECT array_agg(token ORDER BY token DESC) FROM tenure.locks

SELECT coalesce(metadata, 'none'), nullif(metadata, ''), greatest(waiters, 1), least(waiters, 1.5) FROM tenure.locks ORDER BY token

SELECT length(key), upper(key), left(key, 3), right(key, 3), substr(key, 3, 2), strpos(key, '/'), replace(key, 'o', '0'), split_part(key, '/', 1) FROM tenure.locks ORDER BY token

SELECT 2147483647 + 1

SELECT 9223372036854775807 + 1

SELECT 1 / 0

SELECT 1.0 / 0

SELECT 7 / 2, -7 / 2, 7 % -2, 7 / 2.0, 7::float8 / 2, round(2.5), round(-2.5), round(2.5::float8), round(3.14159, 2)

SELECT '5' + 3, '5' || 3, 5 || '3'

SELECT 1 WHERE NULL

SELECT NULL = NULL, NULL IS NULL, NULL AND false, NULL OR true

SELECT true, 'x' AS "Upper", 1 AS one, 1::bigint, count(*) FROM tenure.locks

SELECT a.isnull FROM (SELECT 1 AS isnull) a

SELECT key ISNULL, metadata ISNULL FROM tenure.locks ORDER BY token

SELECT -2 ^ 2

SELECT 1 < 2 = true

SELECT 1 == 1

SELECT 1_000

SELECT 0x1F

SELECT 'a'
'b'

SELECT 'a' 'b'

SELECT key FROM tenure.locks LIMIT 2 OFFSET -1

SELECT key FROM tenure.locks ORDER BY token LIMIT 2 OFFSET 1

SELECT key FROM tenure.locks LIMIT 5, 10

SELECT count(*) FILTER (WHERE waiters > 0), sum(waiters) FILTER (WHERE false) FROM tenure.locks

SELECT count(*) FROM tenure.locks a, tenure.locks b WHERE a.holder = b.holder

SELECT sum(waited_ms)::numeric(10, 2), avg(waited_ms)::numeric(10, 2), avg(waited_ms)::int FROM tenure.waiters

SELECT name, sum(waited_ms) * interval '1 ms' FROM tenure.waiters GROUP BY name ORDER BY name

SELECT now() - interval '1 hour' < now(), now() > '2020-01-01', current_date >= '2020-01-01'

SELECT interval '1 day 2 hours' * 1.5, interval '90 minutes', interval '-1 day', interval '1 month 3 days' + interval '25 hours', interval '1.5 seconds'

SELECT extract(epoch FROM interval '1 day 2 hours'), extract(minute FROM interval '90 minutes'), date_part('hour', interval '90 minutes')

SELECT '2026-03-31 12:00:00+00'::timestamptz + interval '1 month', '2026-03-31'::timestamptz - interval '1 month', '2026-01-01 12:00:00+02'::timestamptz

SELECT date_trunc('week', '2026-01-01'::timestamptz), date_trunc('quarter', '2026-05-05'::timestamptz), extract(dow FROM '2026-01-01'::timestamptz), extract(doy FROM '2026-03-01'::timestamptz)

SELECT key, holder FROM tenure.locks l WHERE (SELECT max(waited_ms) FROM tenure.waiters w WHERE w.key = l.key) > 1000 ORDER BY 1

SELECT key FROM tenure.locks l WHERE l.waiters <> (SELECT count(*) FROM tenure.waiters w WHERE w.key = l.key)

SELECT w.key FROM tenure.waiters w WHERE w.key IN (SELECT l.key FROM tenure.locks l WHERE w.key = 'Invoices')

SELECT count(*) FROM tenure.waiters w WHERE (SELECT count(*) FROM tenure.locks WHERE w.key = 'Invoices') > 0

SELECT lower(holder) AS h, count(*) FROM tenure.locks GROUP BY h ORDER BY h

SELECT holder || '!' AS h, count(*) FROM tenure.locks GROUP BY holder || '!' ORDER BY 2, 1

SELECT holder || '!' AS h, count(*) FROM tenure.locks GROUP BY holder ORDER BY 2, 1

SELECT length(holder), count(*) FROM tenure.locks GROUP BY holder ORDER BY 2

SELECT DISTINCT holder FROM tenure.locks ORDER BY token

SELECT holder AS key FROM tenure.locks ORDER BY key

SELECT holder AS key FROM tenure.locks ORDER BY lower(key)

SELECT l.key, key FROM tenure.locks l ORDER BY key LIMIT 1

SELECT holder, key AS holder FROM tenure.locks ORDER BY holder

SELECT count(*) FROM tenure.locks WHERE count(*) > 1

SELECT sum(count(*)) OVER (), holder FROM tenure.locks GROUP BY holder ORDER BY 2

SELECT sum(sum(waiters)) FROM tenure.locks

SELECT max(key), min(metadata), max(leader) FROM tenure.locks, tenure.members

SELECT every(leader), bool_or(leader), bool_and(voter) FROM tenure.members

SELECT key FROM tenure.locks WHERE token = ANY ('{17,19}') ORDER BY 1

SELECT key FROM tenure.locks WHERE token = ANY (ARRAY[17, 19]) AND key <> ALL (ARRAY['Invoices']) ORDER BY 1

SELECT key FROM tenure.locks WHERE key ~ '^orders/' ORDER BY 1

SELECT key FROM tenure.locks WHERE key ~* 'INVOICE' OR key !~ '^[a-z/_-]+$' ORDER BY 1

SELECT key FROM tenure.locks WHERE key SIMILAR TO 'orders%'

SELECT token IS DISTINCT FROM NULL, metadata IS NOT DISTINCT FROM NULL FROM tenure.locks ORDER BY token

SELECT token BETWEEN 18 AND 20, token NOT BETWEEN 18 AND 20 FROM tenure.locks ORDER BY token

SELECT 1 FROM tenure.locks a JOIN tenure.locks a ON true

SELECT 0.1 + 0.2, 0.1::float8 + 0.2::float8, 1e3, 1.5e-3, 123456789012345678901234567890 * 2

SELECT 1::float8 / 3, 1e20::float8, 1e-5::float8, 123456789.125::float8, -0.0::float8

SELECT 10 / 3.0, 1 / 7.0, 1000000 / 7.0, 0.001 / 7, 22.0 / 7.000000000000000000001

SELECT avg(n), sum(n), count(n) FROM (VALUES (1.5), (2.25), (NULL)) v(n)

SELECT (1.10)::text, 1.0 = 1.00, 1.10 + 0.9

SELECT n, count(*) FROM (VALUES (1.0), (1.00), (2)) v(n) GROUP BY n ORDER BY n

SELECT '12abc'::int

SELECT '99999999999'::int

SELECT 99999999999::int

SELECT 2.5::int, 3.5::int, -2.5::int, 2.5::float8::int, 3.5::float8::int

SELECT 't'::bool, 'off'::boolean, 1::bool, true::int, true::text, false || 'x'

SELECT 'abc' < 'abd', 'Z' < 'a', 'a' < 'B', 'é' > 'z', '' < 'a'

SELECT length('é'), upper('é'), octet_length('é'), lower('É') = 'é'

SELECT trim('  a '), trim(both 'x' from 'xxaxx'), ltrim('xxa', 'x'), position('b' in 'abc'), substring('abcdef' from 2 for 3), substring('abc' from -1 for 3)

SELECT concat('a', NULL, 1, true, 2.50), 'a' || NULL

SELECT CASE WHEN true THEN 1 ELSE 1 / 0 END

SELECT CASE 1 WHEN 'a' THEN 1 END

SELECT CASE WHEN 1 THEN 1 END

SELECT coalesce(1, 'a')

SELECT coalesce(NULL, 1, 2.5)

SELECT key FROM tenure.locks WHERE token IN (17, '18', 19.0) ORDER BY 1

SELECT key FROM tenure.locks WHERE token IN ('a')

SELECT 1 UNION SELECT 'a'

SELECT 1 UNION SELECT '2' ORDER BY 1

SELECT 1 UNION ALL SELECT 2.5 UNION ALL SELECT NULL ORDER BY 1 DESC

SELECT NULL UNION SELECT 1 ORDER BY 1

SELECT 1, 2 UNION SELECT 1

SELECT 1 UNION SELECT 2 INTERSECT SELECT 2 ORDER BY 1

(SELECT key FROM tenure.locks ORDER BY token LIMIT 1) UNION ALL (SELECT key FROM tenure.waiters ORDER BY waited_ms DESC LIMIT 1)

SELECT x.* FROM (SELECT key AS k, 1 AS one FROM tenure.locks) x ORDER BY k LIMIT 1

SELECT k FROM (SELECT key FROM tenure.locks) AS x(k) ORDER BY k LIMIT 1

SELECT count(*) FROM (SELECT key FROM tenure.locks)

SELECT * FROM generate_series(1, 3) AS n, generate_series(n, 3) AS m ORDER BY 1, 2

SELECT generate_series(1, 3)

SELECT nosuch(1)

SELECT lower(1)

SELECT count() FROM tenure.locks

SELECT ntile(2) OVER (ORDER BY token), first_value(key) OVER (ORDER BY token), last_value(key) OVER (ORDER BY token), percent_rank() OVER (ORDER BY token) FROM tenure.locks ORDER BY token

SELECT sum(waiters) OVER (ORDER BY token ROWS BETWEEN 1 PRECEDING AND CURRENT ROW), max(waiters) OVER (ORDER BY token ROWS 2 PRECEDING), count(*) OVER w FROM tenure.locks WINDOW w AS (PARTITION BY holder) ORDER BY token

SELECT rank() FROM tenure.locks

SELECT key, rank() OVER (ORDER BY metadata) FROM tenure.locks ORDER BY 2, 1

SELECT holder, max(held_ms) - min(held_ms) AS spread FROM tenure.locks GROUP BY 1 HAVING max(held_ms) - min(held_ms) > 100 ORDER BY spread

SELECT l.* FROM tenure.locks l NATURAL JOIN tenure.waiters w

SELECT key, queue_position FROM tenure.locks NATURAL JOIN tenure.waiters ORDER BY key, queue_position

SELECT queue_position, l.key, w.key, key FROM tenure.locks l FULL JOIN tenure.waiters w USING (key) ORDER BY queue_position NULLS FIRST, token, w.name

SELECT * FROM (VALUES (1, 'x')) a(n, t) JOIN (VALUES (1, 'y')) b(n, u) USING (n)

SELECT l.key FROM tenure.locks l WHERE l = l

SELECT l FROM tenure.locks l

SELECT session, sum(waiters) FROM tenure.locks GROUP BY session ORDER BY sum(waiters) DESC NULLS LAST, session

SELECT min(tick)::text, max(tick)::date::text FROM tenure.runs

SELECT to_char(tick, 'YYYY') FROM tenure.runs

SELECT version() LIKE 'PostgreSQL 15%', current_database(), current_user, current_schema

SELECT key FROM tenure.locks FOR UPDATE

SELECT token::text || ':' || key, token::float8, token::numeric / 7 FROM tenure.locks ORDER BY token LIMIT 2

SELECT round(avg(progress)::numeric, 3), avg(progress), sum(progress) FROM tenure.runs

SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY waited_ms) FROM tenure.waiters

SELECT (ARRAY['a', 'b'])[2], (ARRAY[1, 2])[3], array_length(ARRAY[1, 2], 1), array_to_string(ARRAY['a', NULL, 'b'], ','), ARRAY[1, NULL], '{a,"b c"}'::text[]

SELECT ARRAY(SELECT key FROM tenure.locks ORDER BY token)

SELECT string_agg(DISTINCT holder, ',') FROM tenure.locks

SELECT array_agg(DISTINCT holder), count(DISTINCT (held_ms, key)) FROM tenure.locks

SELECT array_agg(DISTINCT holder) FROM tenure.locks

SELECT NOT key = 'x' AND true FROM tenure.locks LIMIT 1

SELECT 2 + 3 * 4 - 1, (2 + 3) * 4, 2 * 3 % 4, 10 - 4 - 3, 100 / 10 / 5

SELECT 1 FROM tenure.locks WHERE key = 'x' OR 1 / 0 = 1

SELECT quote_ident('a b'), quote_ident('select'), quote_ident('ab')

SELECT key, percentile_cont(0.5) WITHIN GROUP (ORDER BY waited_ms), percentile_disc(0.95) WITHIN GROUP (ORDER BY waited_ms) FROM tenure.waiters GROUP BY key ORDER BY key

SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY waited_ms) FROM tenure.waiters

SELECT percentile_cont(0.9) WITHIN GROUP (ORDER BY waited_ms) FROM tenure.waiters WHERE false

SELECT string_agg(DISTINCT metadata, ',') FILTER (WHERE waiters > 1), string_agg(DISTINCT metadata, ',') FILTER (WHERE waiters = 0) FROM tenure.locks

SELECT to_char(tick, 'YYYY-MM-DD HH24:MI:SS.MS'), to_char(tick, 'DD.MM.YYYY') FROM tenure.runs ORDER BY run

SELECT to_char(tick, 'Mon DD') FROM tenure.runs

SELECT holder FROM tenure.locks GROUP BY false

SELECT key IS NULL IS FALSE FROM tenure.locks LIMIT 1

SELECT token FROM tenure.locks WHERE (key || (interval '1 day' = ANY (ARRAY[interval '1 day']))) >= key ORDER BY 1

SELECT starts_with(key, 'orders') FROM tenure.locks ORDER BY token

SELECT DISTINCT ON (key) key, name, waited_ms FROM tenure.waiters ORDER BY key, waited_ms DESC

SELECT DISTINCT ON (key) name FROM tenure.waiters ORDER BY waited_ms

SELECT DISTINCT ON (holder) holder, key FROM tenure.locks ORDER BY 1, held_ms, token LIMIT 2

SELECT ARRAY[1, 2] || ARRAY[3], NULL || ARRAY['a'], array_to_string(NULL::text[] || ARRAY(SELECT 'a' WHERE false), ',')

SELECT count(*) AS n, holder FROM tenure.locks GROUP BY holder ORDER BY n DESC, holder LIMIT 1

SELECT l.holder, w.name FROM tenure.locks l, tenure.waiters w WHERE l.key = w.key AND w.queue_position = 1 ORDER BY l.token

SELECT * FROM tenure.locks l WHERE EXISTS (SELECT * FROM tenure.waiters w WHERE w.key = l.key AND w.waited_ms > l.held_ms) ORDER BY token

SELECT holder, count(*) FILTER (WHERE metadata IS NOT NULL) AS with_metadata, round(100.0 * count(*) / sum(count(*)) OVER (), 2) AS pct FROM tenure.locks GROUP BY holder ORDER BY 3 DESC, 1

SELECT date_trunc('hour', tick) AS h, count(*) FROM tenure.runs GROUP BY 1 ORDER BY 1

SELECT schedule, max(tick) FILTER (WHERE state = 'running') FROM tenure.runs GROUP BY schedule ORDER BY 1

SELECT node, progress, CASE WHEN progress >= 0.5 THEN 'half' END FROM tenure.runs ORDER BY progress DESC NULLS LAST

SELECT a.key, b.key FROM tenure.locks a JOIN tenure.locks b ON a.holder = b.holder AND a.token < b.token ORDER BY 1, 2

SELECT key FROM tenure.locks WHERE held_ms > (SELECT avg(held_ms) FROM tenure.locks) ORDER BY 1

SELECT key FROM tenure.locks WHERE held_ms >= ALL (SELECT held_ms FROM tenure.locks)

SELECT key FROM tenure.locks WHERE held_ms = (SELECT max(held_ms) FROM tenure.locks)

SELECT m.name FROM tenure.members m LEFT JOIN tenure.locks l ON l.holder = m.name AND l.waiters > 0 WHERE l.key IS NULL ORDER BY 1

SELECT m.name, count(l.key) FROM tenure.members m LEFT JOIN tenure.locks l ON l.holder = m.name GROUP BY m.name ORDER BY 1

SELECT m.name, count(*) FROM tenure.members m LEFT JOIN (tenure.locks l JOIN tenure.waiters w ON w.key = l.key) ON l.holder = m.name GROUP BY m.name ORDER BY 1

SELECT t.n FROM (SELECT 1 AS n UNION ALL SELECT 2) t, tenure.members m RIGHT JOIN tenure.locks l ON l.holder = m.name ORDER BY 1, l.token

SELECT count(*) FROM tenure.members m, tenure.waiters w FULL JOIN tenure.locks l ON l.key = w.key

SELECT 1 AS a, 2 AS b ORDER BY b, a

SELECT key k FROM tenure.locks l ORDER BY l.held_ms + l.token

SELECT upper(key) AS key FROM tenure.locks ORDER BY key

SELECT upper(key) AS key FROM tenure.locks GROUP BY key ORDER BY key

SELECT -held_ms AS held_ms FROM tenure.locks ORDER BY held_ms

SELECT held_ms % 7 AS m FROM tenure.locks GROUP BY m HAVING m > 1

SELECT held_ms % 7 AS m FROM tenure.locks GROUP BY m ORDER BY m + 1

SELECT key AS "order" FROM tenure.locks ORDER BY "order" DESC LIMIT 1

SELECT sum(held_ms) / count(*), avg(held_ms) = sum(held_ms) / count(*) FROM tenure.locks

SELECT 5 BETWEEN 1 AND 10 AND true, NOT 5 BETWEEN 1 AND 3, 1 + 1 = 2 AND 2 = 2 OR false

SELECT 1 = 1 = true

SELECT 3 > 2 IS TRUE, 'a' LIKE 'a' IS TRUE, 'a' || 'b' LIKE 'ab', 1 + 2 || 'x'

SELECT 2 - -2, 2--2
+ 5

SELECT 1/* a /* b */ c */+1

SELECT E'a\tb', E'it\'s', 'a\nb', 'it''s', $$it's$$, $x$a$$b$x$

SELECT "key" FROM tenure.locks WHERE "token" = 17

SELECT KEY, Tenure.Locks.Token FROM TENURE.LOCKS WHERE tOKEN = 17

SELECT tenure.locks.* FROM tenure.locks WHERE token = 17

SELECT locks.key FROM tenure.locks AS l

SELECT l.key FROM tenure.locks AS l, LATERAL (SELECT 1) x

SELECT (1, 2) = (1, 2)

SELECT row(1, 2)

SELECT key FROM tenure.locks WHERE (key, token) IN (('Invoices', 19))

SELECT * FROM tenure.members WHERE leader ORDER BY name

SELECT * FROM tenure.members WHERE leader IS NOT TRUE ORDER BY name

SELECT count(*) FROM tenure.members WHERE leader = 't' OR voter = 'yes'

SELECT count(*) FROM tenure.members WHERE leader = 'maybe'

SELECT behind + 0.5, behind / 2, behind::text || '%' FROM tenure.members ORDER BY name

SELECT tick AT TIME ZONE 'UTC', tick AT TIME ZONE 'Europe/Berlin' FROM tenure.runs

SELECT tick AT TIME ZONE 'UTC' FROM tenure.runs ORDER BY run

SELECT tick::time FROM tenure.runs

SELECT age(tick) FROM tenure.runs

SELECT tick > now() - interval '100 years', tick + 1 FROM tenure.runs

SELECT tick::date + 1, tick::date - '2026-01-01'::date FROM tenure.runs ORDER BY run

SELECT max(tick) - '2026-01-01' FROM tenure.runs

SELECT '2026-01-01'::date = '2026-01-01 00:00:00+00'::timestamptz, '2026-01-01'::date < now()

SELECT greatest(NULL, 1), least(NULL, NULL), coalesce(NULL, NULL), greatest('a', 'B')

SELECT nullif(1, 1), nullif(1, 2.0), nullif('a', NULL)

SELECT sum(NULL::int), max(NULL), count(NULL), avg(NULL::float8)

SELECT sum('5')

SELECT abs('-5')

SELECT round('2.5'), length(5)

SELECT lower(NULL), NULL || 'a', 1 + NULL

SELECT 'a' IN ('a', 'b'), 'a' NOT IN ('b'), NULL IN (1), 1 IN (NULL, 1), 1 IN (2, NULL)

SELECT 1 WHERE 1 IN ()

SELECT 1 IN (SELECT 1 UNION SELECT 2), 3 NOT IN (SELECT 1 UNION SELECT NULL)

SELECT 1.0 IN (1, 2), 1 IN (1.0), '1' IN (1)

SELECT 1.50::text, 1.50 = 1.5, 1.50::float8, 1e-7::numeric, 1e400

SELECT 1e400::float8

SELECT 3.7::int, -3.5::int, 3.7::bigint, trunc(3.7)::int, '3.7'::int

SELECT 5::smallint + 1, 32767::smallint + 1::smallint

SELECT 1::smallint * 2, pg_typeof(1::smallint * 2)

SELECT cast('10' AS int) + 1, int '5', bigint '7', numeric '1.50', date '2026-01-05', float8 '1.5'

SELECT 10 ::text, - 5 ::text

SELECT -5 % 3, 5 % -3, mod(-5, 3), -5.5 % 3

SELECT 4 & 6, 4 | 1, 1 << 3, ~5, 5 # 3

SELECT |/ 25.0, @ -5, 2 ^ 3, 5 !

SELECT substring('abc', 2), substring('abc' from 'b.'), substr('abc', 2, -1)

SELECT repeat('a', 3), reverse('abc'), initcap('abc'), lpad('a', 3), md5('a'), chr(65), ascii('A')

SELECT format('%s', 1), concat_ws(',', 1, 2), to_char(5, '999')

SELECT random() < 2, pi()

SELECT array_agg(holder) FROM (SELECT holder FROM tenure.locks ORDER BY token DESC) x

SELECT string_agg(holder, ',') FROM (SELECT holder FROM tenure.locks ORDER BY token DESC) x

SELECT count(*) OVER (), count(*) OVER (PARTITION BY holder), key FROM tenure.locks ORDER BY token LIMIT 2

SELECT key FROM tenure.locks ORDER BY rank() OVER (ORDER BY held_ms), token

SELECT key FROM tenure.locks WHERE row_number() OVER () = 1

SELECT * FROM (SELECT key, row_number() OVER (PARTITION BY holder ORDER BY held_ms DESC, token) AS n FROM tenure.locks) x WHERE n = 1 ORDER BY key

SELECT sum(held_ms) OVER (ORDER BY held_ms), sum(held_ms) OVER (ORDER BY held_ms ROWS UNBOUNDED PRECEDING) FROM tenure.locks ORDER BY token

SELECT first_value(key) OVER w, nth_value(key, 2) OVER w FROM tenure.locks WINDOW w AS (ORDER BY token) ORDER BY token

SELECT lag(held_ms, 1, 0) OVER (ORDER BY token) - held_ms, lag(held_ms, -1) OVER (ORDER BY token) FROM tenure.locks ORDER BY token

SELECT lag(held_ms) OVER (ORDER BY token) / 7 FROM tenure.locks ORDER BY token

SELECT avg(held_ms) OVER (ORDER BY token ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM tenure.locks ORDER BY token

WITH a AS (SELECT 1 AS x), b AS (SELECT x + 1 AS x FROM a) SELECT a.x, b.x FROM a, b

WITH a AS (SELECT 1 AS x) SELECT * FROM a UNION ALL SELECT x + 1 FROM a

WITH locks AS (SELECT 'mine' AS key) SELECT key FROM locks

WITH a(x, y) AS (VALUES (1, 'a'), (2, 'b')) SELECT y FROM a WHERE x = 2

WITH RECURSIVE t(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM t WHERE n < 5) SELECT sum(n) FROM t

SELECT x FROM (SELECT NULL AS x) s WHERE x = 'a'

SELECT x || 'b' FROM (SELECT 'a' AS x) s

SELECT x + 1 FROM (SELECT '1' AS x) s

SELECT 1 UNION ALL SELECT NULL UNION ALL SELECT 1.5 ORDER BY 1

SELECT '1' UNION SELECT '2' ORDER BY 1

SELECT key FROM tenure.locks UNION SELECT token FROM tenure.locks

SELECT 'x' AS a UNION ALL SELECT 'y' AS b ORDER BY b

SELECT token FROM tenure.locks UNION SELECT 1.5 ORDER BY token

SELECT key, count(*) c FROM tenure.waiters GROUP BY key HAVING count(*) = (SELECT max(n) FROM (SELECT count(*) n FROM tenure.waiters GROUP BY key) x)

SELECT (SELECT w.name FROM tenure.waiters w WHERE w.key = l.key ORDER BY waited_ms DESC LIMIT 1) FROM tenure.locks l ORDER BY token

SELECT (SELECT max(l.token)) FROM tenure.locks l

SELECT (SELECT count(l.token) FROM tenure.members) FROM tenure.locks l

SELECT holder, (SELECT count(*) FROM tenure.waiters w WHERE w.name = l.holder) FROM tenure.locks l GROUP BY holder ORDER BY 1

SELECT holder, (SELECT count(*) FROM tenure.waiters w WHERE w.key = l.key) FROM tenure.locks l GROUP BY holder

SELECT * FROM tenure.locks WHERE token = 17 AND nothing = 1

SELECT * FROM tenure.locks l JOIN tenure.waiters w USING (nothing)

SELECT key FROM tenure.locks GROUP BY key, HAVING true

SELECT key, FROM tenure.locks

SELECT FROM tenure.locks

SELECT * FROM

SELECT key FROM tenure.locks WHERE

SELECT user

SELECT select

SELECT a.* FROM tenure.locks

SELECT count(*) FROM tenure.locks HAVING count(*) > 100

SELECT 1 HAVING true

SELECT 1 FROM tenure.locks HAVING false

SELECT distinct holder, count(*) OVER (PARTITION BY holder) FROM tenure.locks ORDER BY 1

SELECT all holder FROM tenure.locks ORDER BY token LIMIT 1

SELECT key FROM tenure.locks OFFSET 3 ROWS FETCH NEXT 1 ROWS ONLY

SELECT token FROM tenure.locks ORDER BY token FETCH FIRST ROW ONLY

SELECT token FROM tenure.locks ORDER BY token DESC LIMIT (1 + 1)

SELECT token FROM tenure.locks ORDER BY token LIMIT '2'

SELECT token FROM tenure.locks LIMIT 'x'

SELECT token FROM tenure.locks LIMIT token

SELECT token FROM tenure.locks ORDER BY token LIMIT 1.6

TABLE tenure.members

SELECT metadata = '' OR metadata IS NULL, metadata <> 'eu' FROM tenure.locks ORDER BY token

SELECT mode, count(*) FROM tenure.locks GROUP BY mode ORDER BY count(*), mode

SELECT key FROM tenure.locks WHERE key > 'a' AND key < 'k' ORDER BY key

SELECT key FROM tenure.locks WHERE token IN (SELECT max(token) FROM tenure.locks GROUP BY holder) ORDER BY 1

SELECT 1 FROM tenure.locks WHERE key = ANY (SELECT key FROM tenure.waiters) LIMIT 1

SELECT max(length(key)), min(length(key)) FROM tenure.locks

SELECT interval '1 day' > interval '23 hours', interval '1 month' = interval '30 days', interval '24 hours' = interval '1 day'

SELECT held_ms * interval '1 millisecond', (held_ms || ' ms')::interval FROM tenure.locks ORDER BY token

SELECT make_interval(secs => 5)

SELECT justify_hours(interval '27 hours')

SELECT json_build_object('a', 1), to_json(1), '{"a":1}'::json ->> 'a'

SELECT key COLLATE "C" FROM tenure.locks ORDER BY key COLLATE "C" DESC

SELECT key COLLATE "en_US" FROM tenure.locks

SELECT token::varchar(1), 'abc'::varchar(2), 'abc'::char(2), 'a'::char(3) || 'b'

SELECT 'a '::char(3) = 'a'

SELECT '{1,2}'::int[] = ARRAY[1, 2], ARRAY[1, 2] || 3, 2 = ANY ('{1,2}'), ARRAY['a'] = ARRAY['a']::text[]

SELECT unnest(ARRAY[1, 2])

SELECT u FROM unnest(ARRAY['b', NULL, 'a']) u ORDER BY u

SELECT * FROM unnest(ARRAY[1, 2]) WITH ORDINALITY

SELECT tick::date IN (tick, date_trunc('day', tick)), tick::date = ANY (ARRAY[date_trunc('day', tick)]), date_trunc('day', tick) IS DISTINCT FROM tick::date, tick::date BETWEEN tick - interval '1 day' AND tick FROM tenure.runs ORDER BY run

SELECT count(*) FROM tenure.runs WHERE tick::date IN (SELECT date_trunc('day', tick) FROM tenure.runs)

SELECT nullif(tick::date, tick) FROM tenure.runs
