//! Tree of a query, as it is written.

/// Expression, and the byte of the text at which PostgreSQL would report an error in it.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub syntax: Syntax,
    pub place: usize,
}

/// Kinds of expressions.
#[derive(Clone, Debug)]
pub(super) enum Syntax {
    /// `column`, `table.column`, `schema.table.column`.
    Column(Vec<String>),
    Null,
    Truth(bool),
    Text(String),
    Number(String),
    /// `$1`.
    Parameter(usize),
    Cast(Box<Node>, TypeName),
    /// Without a left side, a prefix operator.
    Operation(String, Option<Box<Node>>, Box<Node>),
    And(Box<Node>, Box<Node>),
    Or(Box<Node>, Box<Node>),
    Not(Box<Node>),
    /// `IS NULL`.
    IsNull(Box<Node>),
    /// `IS TRUE`, `IS FALSE`; without a value, `IS UNKNOWN`.
    IsTruth(Box<Node>, Option<bool>),
    /// `IS DISTINCT FROM`.
    Distinct(Box<Node>, Box<Node>),
    Between(Box<Node>, Box<Node>, Box<Node>),
    In(Box<Node>, Choices),
    /// `= ANY`, `<> ALL`; true for `ALL`.
    Quantified(Box<Node>, String, bool, Choices),
    Case(Box<Case>),
    Call(Box<Call>),
    /// `COALESCE`, `GREATEST`, `LEAST`, `NULLIF`.
    Special(Special, Vec<Node>),
    /// `CURRENT_USER` and other functions without brackets.
    Current(&'static str),
    Array(Vec<Node>),
    /// `ARRAY(SELECT ...)`.
    ArrayOf(Box<Query>),
    Subquery(Box<Query>),
    Exists(Box<Query>),
    /// `(a, b)`, which nothing here takes.
    Row,
    /// `(value).field`.
    Field(Box<Node>, String),
    /// `array[1]`.
    Element(Box<Node>, Box<Node>),
    Collate(Box<Node>, String),
}

/// Right side of `IN` and of `= ANY`.
#[derive(Clone, Debug)]
pub(super) enum Choices {
    List(Vec<Node>),
    Query(Box<Query>),
}

/// Functions with a grammar of their own, whose arguments get one type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Special {
    Coalesce,
    Greatest,
    Least,
    NullIf,
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub operand: Option<Node>,
    pub branches: Vec<(Node, Node)>,
    pub otherwise: Option<Node>,
}

/// Call of a function, with everything that may follow it.
#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    /// Name, after its schema if one is given.
    pub name: Vec<String>,
    pub arguments: Vec<Node>,
    /// `count(*)`.
    pub star: bool,
    pub distinct: bool,
    pub order: Vec<SortKey>,
    /// `WITHIN GROUP (ORDER BY ...)`.
    pub within: Vec<SortKey>,
    pub filter: Option<Node>,
    pub over: Option<Window>,
}

/// Definition of a window, or the name of one.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    /// Window that this one is, or goes on from.
    pub base: Option<String>,
    /// `OVER name`, without brackets.
    pub named: bool,
    pub partition: Vec<Node>,
    pub order: Vec<SortKey>,
    pub frame: Option<Frame>,
}

/// `ROWS BETWEEN start AND end`.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    /// `ROWS`, `RANGE` or `GROUPS`.
    pub unit: &'static str,
    pub start: Bound,
    pub end: Bound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    First,
    Preceding(u32),
    Current,
    Following(u32),
    Last,
}

/// Name of a type, as PostgreSQL has it in `pg_type`: `int4`, not `integer`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TypeName {
    pub name: String,
    /// `10, 2` of `numeric(10, 2)`.
    pub modifiers: Vec<i32>,
    pub array: bool,
}

#[derive(Clone, Debug)]
pub(super) struct SortKey {
    pub value: Node,
    pub descending: bool,
    /// Place of null; PostgreSQL takes it for larger than everything.
    pub nulls_first: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Query {
    pub with: Vec<CommonTable>,
    pub body: Body,
    pub order: Vec<SortKey>,
    pub limit: Option<Node>,
    pub offset: Option<Node>,
}

impl Query {
    /// Makes a query of a body alone.
    pub(super) fn new(body: Body) -> Query {
        Query { with: Vec::new(), body, order: Vec::new(), limit: None, offset: None }
    }

    /// Returns whether there is nothing but the body, so that more may be added.
    pub(super) fn is_bare(&self) -> bool {
        self.with.is_empty()
            && self.order.is_empty()
            && self.limit.is_none()
            && self.offset.is_none()
    }
}

/// `name (columns) AS (query)` of `WITH`.
#[derive(Clone, Debug)]
pub(super) struct CommonTable {
    pub alias: Alias,
    pub query: Query,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    Select(Box<Select>),
    Values(Vec<Vec<Node>>),
    Set { operator: SetOperator, all: bool, left: Box<Query>, right: Box<Query>, place: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetOperator {
    Union,
    Intersect,
    Except,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Select {
    pub distinct: bool,
    /// `DISTINCT ON (...)`.
    pub distinct_on: Vec<Node>,
    pub items: Vec<Item>,
    pub from: Vec<Source>,
    pub filter: Option<Node>,
    pub groups: Vec<Node>,
    pub having: Option<Node>,
    pub windows: Vec<(String, Window)>,
}

/// Item of a select list.
#[derive(Clone, Debug)]
pub(super) enum Item {
    /// `*`, or `table.*` with the table's name.
    All(Vec<String>, usize),
    Value(Node, Option<String>),
}

/// `AS name (columns)`.
#[derive(Clone, Debug, Default)]
pub(super) struct Alias {
    pub name: String,
    pub columns: Vec<String>,
}

/// Item of `FROM`.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Table {
        name: Vec<String>,
        alias: Option<Alias>,
        place: usize,
    },
    Function {
        call: Box<Call>,
        alias: Option<Alias>,
        place: usize,
    },
    Query {
        query: Box<Query>,
        alias: Alias,
    },
    Join {
        kind: JoinKind,
        left: Box<Source>,
        right: Box<Source>,
        condition: JoinCondition,
        place: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Clone, Debug)]
pub(super) enum JoinCondition {
    /// `CROSS JOIN`.
    None,
    On(Node),
    Using(Vec<String>),
    Natural,
}
