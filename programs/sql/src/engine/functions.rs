//! The supported functions, as SQLite expressions over their arguments `$1`, `$2` and `$3`.
//!
//! Only the functions that psql and the drivers call are supported. An expression calls
//! `unsupported()` to fail the query if it cannot reproduce PostgreSQL's result for the given
//! arguments.

use pgwire::api::Type;

/// Returns the argument types, result type and template of a function.
pub(super) fn find(name: &str, arity: usize) -> Option<(Vec<Type>, Type, &'static str)> {
    Some(match (name, arity) {
        ("version", 0) => {
            (vec![], Type::TEXT, "'PostgreSQL ' || current_setting('server_version')")
        }
        ("current_database" | "current_catalog", 0) => (vec![], Type::NAME, "current_database()"),
        ("current_user" | "session_user" | "user", 0) => (vec![], Type::NAME, "current_user()"),
        ("current_schema", 0) => (vec![], Type::NAME, "current_schemas(0) ->> 0"),
        ("current_schemas", 1) => (vec![Type::BOOL], Type::NAME_ARRAY, "current_schemas($1)"),
        ("current_setting", 1) => (vec![Type::TEXT], Type::TEXT, "current_setting($1)"),
        // Connection pools call this to reset a session, which never holds advisory locks.
        ("pg_advisory_unlock_all", 0) => (vec![], Type::VOID, "''"),
        ("replace", 3) => (vec![Type::TEXT; 3], Type::TEXT, "replace_all($1, $2, $3)"),
        ("array_length" | "array_upper", 2) => (
            vec![Type::ANYARRAY, Type::INT4],
            Type::INT4,
            "iif($2 = 1, nullif(json_array_length($1), 0), NULL)",
        ),
        ("cardinality", 1) => (vec![Type::ANYARRAY], Type::INT4, "json_array_length($1)"),
        ("array_to_string", 2) => (
            vec![Type::ANYARRAY, Type::TEXT],
            Type::TEXT,
            "iif($1 || $2 IS NULL, NULL, iif($1 = '[]', '', unsupported('this array')))",
        ),
        ("format_type", 2) => (
            vec![Type::OID, Type::INT4],
            Type::TEXT,
            // The names of `character` and `bit` and their arrays depend on the modifier. The four
            // OIDs below identify those types.
            "iif($1 IS NULL, NULL, coalesce((SELECT sql_name FROM pg_type WHERE oid = $1 AND \
             ($2 IS NULL OR $2 = -1 AND oid NOT IN (1042, 1014, 1560, 1561))), \
             unsupported('this type or modifier')))",
        ),
        ("to_regtype", 1) => (
            vec![Type::TEXT],
            Type::REGTYPE,
            // SQLAlchemy probes for hstore, which yields NULL. The SQL name `char` means
            // `character`, not the type whose `typname` is `char`.
            "iif($1 <> 'hstore', coalesce((SELECT oid FROM pg_type WHERE sql_name = $1 OR \
             typname = $1 AND typname NOT IN ('char', 'any')), \
             unsupported('this type name')), NULL)",
        ),
        ("obj_description", 2) => (
            vec![Type::OID, Type::NAME],
            Type::TEXT,
            "SELECT description FROM pg_description \
             WHERE objoid = $1 AND objsubid = 0 AND $2 = 'pg_class'",
        ),
        ("col_description", 2) => (
            vec![Type::OID, Type::INT4],
            Type::TEXT,
            "SELECT description FROM pg_description WHERE objoid = $1 AND objsubid = $2",
        ),
        ("pg_get_userbyid", 1) => (
            vec![Type::OID],
            Type::NAME,
            "coalesce((SELECT rolname FROM pg_roles WHERE oid = $1), 'unknown (OID=' || $1 || ')')",
        ),
        ("pg_encoding_to_char", 1) => {
            (vec![Type::INT4], Type::NAME, "iif($1 = 6, 'UTF8', unsupported('this encoding'))")
        }
        ("pg_table_is_visible", 1) => (
            vec![Type::OID],
            Type::BOOL,
            "SELECT instr(current_schemas(0), 'tenure') > 0 FROM pg_class WHERE oid = $1",
        ),
        ("pg_type_is_visible", 1) => {
            (vec![Type::OID], Type::BOOL, "SELECT 1 FROM pg_type WHERE oid = $1")
        }
        ("pg_table_size", 1) => {
            (vec![Type::REGCLASS], Type::INT8, "SELECT 0 FROM pg_class WHERE oid = $1")
        }
        ("pg_size_pretty", 1) => {
            (vec![Type::INT8], Type::TEXT, "in_range($1, 0, 10239) || ' bytes'")
        }
        // This server has no column defaults, no constraints, and no comments on shared objects.
        ("pg_get_expr", 2) => (vec![Type::PG_NODE_TREE, Type::OID], Type::TEXT, "NULL"),
        ("pg_get_constraintdef", 2) => (vec![Type::OID, Type::BOOL], Type::TEXT, "NULL"),
        ("shobj_description", 2) => (vec![Type::OID, Type::NAME], Type::TEXT, "NULL"),
        _ => return None,
    })
}
