\echo Use "CREATE EXTENSION pg_tenure" to load this file. \quit

CREATE FUNCTION tenure_status(
  OUT mode text, OUT state text, OUT lease_key text, OUT record text, OUT reason text,
  OUT remedy text)
AS 'MODULE_PATHNAME', 'pg_tenure_status' LANGUAGE C;

CREATE FUNCTION tenure_pre_promote() RETURNS void
AS 'MODULE_PATHNAME', 'pg_tenure_pre_promote' LANGUAGE C;

REVOKE ALL ON FUNCTION tenure_status(), tenure_pre_promote() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION tenure_status(), tenure_pre_promote() TO pg_monitor;
