-- Fills pg_catalog in SQLite. The table `described` has a row for each cluster table (position 0)
-- and for each of its columns. Omitted columns are NULL, or zero or empty if they are NOT NULL.
INSERT INTO pg_namespace (oid, nspname, nspowner)
  VALUES (11, 'pg_catalog', 10), (2200, 'public', 10), (16384, 'tenure', 10);
INSERT INTO pg_tablespace (oid, spcname, spcowner)
  VALUES (1663, 'pg_default', 10), (1664, 'pg_global', 10);
INSERT INTO pg_database (oid, datname, datdba, encoding, datlocprovider, datallowconn, datconnlimit,
    dattablespace, datcollate, datctype)
  VALUES (5, current_database(), 10, 6, 'c', 1, -1, 1663, 'C', 'C');
INSERT INTO pg_roles (oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin,
    rolreplication, rolbypassrls, rolconnlimit, rolpassword)
  SELECT *, 0, 1, 0, 0, 1, 0, 0, -1, '********'
  FROM (SELECT 10, 'tenure'
    UNION ALL SELECT 16383, current_user() WHERE current_user() <> 'tenure');
INSERT INTO pg_class (oid, relname, relnamespace, relowner, relam, reltuples, relpersistence,
    relkind, relnatts, relispopulated, relreplident)
  SELECT oid, name, 16384, 10, 2, -1.0, 'p', 'r',
    (SELECT max(position) FROM described WHERE oid = d.oid), 1, 'd'
  FROM described d WHERE position = 0;
INSERT INTO pg_tables SELECT 'tenure', relname, 'tenure', NULL, 0, 0, 0, 0 FROM pg_class;
INSERT INTO pg_attribute (attrelid, attname, atttypid, attstattarget, attlen, attnum, attcacheoff,
    atttypmod, attbyval, attalign, attstorage, attislocal, attcollation)
  SELECT d.oid, name, type, -1, typlen, position, -1, -1, typbyval, typalign, typstorage, 1,
    typcollation
  FROM described d JOIN pg_type t ON t.oid = type;
-- 1259 is the OID of pg_class.
INSERT INTO pg_description SELECT oid, 1259, position, description FROM described;
