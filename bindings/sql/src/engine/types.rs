//! [`PgType`] and [`PgValue`]: types of PostgreSQL, and their values.

/// Defines [`PgType`] from one list.
macro_rules! types {
    ($($(#[$text:meta])* $name:ident = $oid:literal,)*) => {
        /// Type of a column or of a parameter, as PostgreSQL names and numbers them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum PgType {
            $($(#[$text])* $name,)*
            /// Any further type, by its number in `pg_type`: a [`PgValue::Text`].
            Other(u32),
        }

        impl PgType {
            /// Returns the number of the type in `pg_type`.
            pub fn oid(self) -> u32 {
                match self {
                    $(PgType::$name => $oid,)*
                    PgType::Other(oid) => oid,
                }
            }

            /// Returns the type that has a number in `pg_type`.
            pub fn from_oid(oid: u32) -> PgType {
                match oid {
                    $($oid => PgType::$name,)*
                    _ => PgType::Other(oid),
                }
            }
        }
    };
}

types! {
    /// `boolean`.
    Bool = 16,
    /// `bytea`.
    Bytea = 17,
    /// `"char"`, a single byte.
    Char = 18,
    /// `name`.
    Name = 19,
    /// `bigint`.
    Int8 = 20,
    /// `smallint`.
    Int2 = 21,
    /// `int2vector`.
    Int2Vector = 22,
    /// `integer`.
    Int4 = 23,
    /// `text`.
    Text = 25,
    /// `oid`.
    Oid = 26,
    /// `json`.
    Json = 114,
    /// `real`.
    Float4 = 700,
    /// `double precision`.
    Float8 = 701,
    /// `boolean[]`.
    BoolArray = 1000,
    /// `"char"[]`.
    CharArray = 1002,
    /// `name[]`.
    NameArray = 1003,
    /// `smallint[]`.
    Int2Array = 1005,
    /// `integer[]`.
    Int4Array = 1007,
    /// `text[]`.
    TextArray = 1009,
    /// `character varying[]`.
    VarcharArray = 1015,
    /// `bigint[]`.
    Int8Array = 1016,
    /// `double precision[]`.
    Float8Array = 1022,
    /// `oid[]`.
    OidArray = 1028,
    /// `character varying`.
    Varchar = 1043,
    /// `date`.
    Date = 1082,
    /// `timestamp without time zone`.
    Timestamp = 1114,
    /// `timestamp with time zone`.
    Timestamptz = 1184,
    /// `timestamp with time zone[]`.
    TimestamptzArray = 1185,
    /// `interval`.
    Interval = 1186,
    /// `numeric[]`.
    NumericArray = 1231,
    /// `numeric`: a [`PgValue::Text`] of digits.
    Numeric = 1700,
}

/// Types without a variant of their own that the engine has to know.
impl PgType {
    pub(super) const REGPROC: PgType = PgType::Other(24);
    pub(super) const XID: PgType = PgType::Other(28);
    pub(super) const OIDVECTOR: PgType = PgType::Other(30);
    /// Type of `'text'` and `NULL` until something else tells it.
    pub(super) const UNKNOWN: PgType = PgType::Other(705);
    pub(super) const REGCLASS: PgType = PgType::Other(2205);
    pub(super) const REGTYPE: PgType = PgType::Other(2206);
    pub(super) const RECORD: PgType = PgType::Other(2249);
    pub(super) const REGNAMESPACE: PgType = PgType::Other(4089);
}

/// Value of a parameter or of a result.
#[derive(Clone, Debug, PartialEq)]
pub enum PgValue {
    /// No value.
    Null,
    /// Of [`PgType::Bool`].
    Bool(bool),
    /// Of the types of integers and [`PgType::Oid`].
    Int(i64),
    /// Of [`PgType::Float4`] and [`PgType::Float8`].
    Float(f64),
    /// Of the types of texts, [`PgType::Numeric`], [`PgType::Json`] and [`PgType::Other`].
    Text(String),
    /// Of [`PgType::Bytea`].
    Bytes(Vec<u8>),
    /// Of [`PgType::Timestamptz`] and [`PgType::Timestamp`]: microseconds since 1970.
    Instant(i64),
    /// Of [`PgType::Date`]: days since 1970.
    Date(i32),
    /// Of [`PgType::Interval`].
    Interval {
        /// Months.
        months: i32,
        /// Days.
        days: i32,
        /// Microseconds.
        us: i64,
    },
    /// Of the types of arrays.
    Array(Vec<PgValue>),
}
