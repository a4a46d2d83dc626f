//! `SELECT`, `VALUES`, `WITH` and their clauses.

use super::{COLUMN_NAMES, Parser};
use crate::engine::SqlError;
use crate::engine::facts::facts;
use crate::engine::lexer::Lexeme;
use crate::engine::syntax::{
    Alias, Body, Bound, CommonTable, Frame, Item, Node, Query, Select, SetOperator, SortKey,
    Source, Syntax, Window,
};

impl Parser<'_> {
    /// Returns whether a query begins here, after any brackets that the caller has skipped.
    pub(super) fn starts_query(&self) -> bool {
        matches!(self.word(), "select" | "values" | "with" | "table")
    }

    /// Reads a query up to what cannot be part of it.
    pub(super) fn query(&mut self) -> Result<Query, SqlError> {
        self.stack.check()?;
        let with = if self.accept("with") { self.common_tables()? } else { Vec::new() };
        let body = self.query_body(0)?;
        let mut query = self.query_clauses(body)?;
        if !with.is_empty() {
            if !query.with.is_empty() {
                return self.refuse("WITH before a query with another WITH");
            }
            query.with = with;
        }
        Ok(query)
    }

    fn common_tables(&mut self) -> Result<Vec<CommonTable>, SqlError> {
        if self.word() == "recursive" {
            return self.refuse("WITH RECURSIVE");
        }
        self.list(|parser| {
            let name = parser.name(COLUMN_NAMES)?;
            let columns = if parser.sign_at(0, '(') { parser.name_list()? } else { Vec::new() };
            parser.expect("as")?;
            if parser.accept("not") {
                parser.expect("materialized")?;
            } else {
                parser.accept("materialized");
            }
            parser.expect_sign('(')?;
            let query = parser.query()?;
            parser.expect_sign(')')?;
            Ok(CommonTable { alias: Alias { name, columns }, query })
        })
    }

    /// Reads queries that `UNION` and the like connect; `INTERSECT` binds more tightly.
    fn query_body(&mut self, level: u8) -> Result<Query, SqlError> {
        self.part(|parser| {
            let left = parser.query_operand()?;
            parser.set_operations(left, level)
        })
    }

    fn set_operations(&mut self, mut left: Query, level: u8) -> Result<Query, SqlError> {
        loop {
            let (operator, binds) = match self.word() {
                "union" => (SetOperator::Union, 1),
                "except" => (SetOperator::Except, 1),
                "intersect" => (SetOperator::Intersect, 2),
                _ => return Ok(left),
            };
            if binds <= level {
                return Ok(left);
            }
            let place = self.place();
            self.advance();
            let all = self.accept("all");
            if !all {
                self.accept("distinct");
            }
            let right = self.query_body(binds)?;
            let (left_side, right) = (Box::new(left), Box::new(right));
            left = Query::new(Body::Set { operator, all, left: left_side, right, place });
            self.link(place)?;
        }
    }

    fn query_operand(&mut self) -> Result<Query, SqlError> {
        self.stack.check()?;
        if self.accept_sign('(') {
            let query = self.query()?;
            self.expect_sign(')')?;
            return Ok(query);
        }
        if self.accept("values") {
            let rows = self.list(|parser| {
                parser.expect_sign('(')?;
                let row = parser.list(Parser::expression)?;
                parser.expect_sign(')')?;
                Ok(row)
            })?;
            return Ok(Query::new(Body::Values(rows)));
        }
        if self.accept("table") {
            let place = self.place();
            let from = vec![self.table_name()?];
            let items = vec![Item::All(Vec::new(), place)];
            return Ok(Query::new(Body::Select(Box::new(Select {
                items,
                from,
                ..Select::default()
            }))));
        }
        self.expect("select")?;
        Ok(Query::new(Body::Select(Box::new(self.select()?))))
    }

    /// Adds `ORDER BY`, `LIMIT` and so on to a query.
    fn query_clauses(&mut self, query: Query) -> Result<Query, SqlError> {
        if !matches!(self.word(), "order" | "limit" | "offset" | "fetch" | "for") {
            return Ok(query);
        }
        // Brackets have kept the clauses of the inner query apart from these.
        let mut query = if query.is_bare() {
            query
        } else {
            let all = Item::All(Vec::new(), self.place());
            let source = Source::Query { query: Box::new(query), alias: Alias::default() };
            let select = Select { items: vec![all], from: vec![source], ..Select::default() };
            Query::new(Body::Select(Box::new(select)))
        };
        if self.word() == "order" {
            query.order = self.order_by()?;
        }
        loop {
            match self.word() {
                "limit" if query.limit.is_none() => {
                    self.advance();
                    if !self.accept("all") {
                        query.limit = Some(self.expression()?);
                    }
                }
                "offset" if query.offset.is_none() => {
                    self.advance();
                    query.offset = Some(self.expression()?);
                    let _ = self.accept("row") || self.accept("rows");
                }
                "fetch" if query.limit.is_none() => {
                    self.advance();
                    if !self.accept("first") {
                        self.expect("next")?;
                    }
                    let place = self.place();
                    let count = match self.peek() {
                        Lexeme::Number(count) => count.clone(),
                        Lexeme::Word(word) if word == "row" || word == "rows" => "1".to_owned(),
                        _ => return self.refuse("FETCH FIRST with an expression"),
                    };
                    if let Lexeme::Number(_) = self.peek() {
                        self.advance();
                    }
                    if !self.accept("row") {
                        self.expect("rows")?;
                    }
                    if self.word() == "with" {
                        return self.refuse("WITH TIES");
                    }
                    self.expect("only")?;
                    let syntax = Syntax::Number(count);
                    query.limit = Some(Node { syntax, place });
                }
                "for" => return self.refuse("a lock on rows"),
                _ => return Ok(query),
            }
        }
    }

    fn select(&mut self) -> Result<Select, SqlError> {
        let mut select = Select::default();
        if self.accept("distinct") {
            select.distinct = true;
            if self.accept("on") {
                self.expect_sign('(')?;
                select.distinct_on = self.list(Parser::expression)?;
                self.expect_sign(')')?;
            }
        } else {
            self.accept("all");
        }
        let ends = |parser: &Parser<'_>| {
            matches!(parser.peek(), Lexeme::End | Lexeme::Sign(')')) || parser.word() == "from"
        };
        if !ends(self) {
            select.items = self.list(Parser::item)?;
        }
        if self.word() == "into" {
            return self.refuse("SELECT INTO");
        }
        if self.accept("from") {
            select.from = self.list(Parser::source)?;
        }
        if self.accept("where") {
            select.filter = Some(self.expression()?);
        }
        if self.accept("group") {
            self.expect("by")?;
            if matches!(self.word(), "all" | "distinct" | "rollup" | "cube" | "grouping")
                || (self.sign_at(0, '(') && self.sign_at(1, ')'))
            {
                return self.refuse("more than one grouping");
            }
            select.groups = self.list(Parser::expression)?;
        }
        if self.accept("having") {
            select.having = Some(self.expression()?);
        }
        if self.accept("window") {
            select.windows = self.list(|parser| {
                let name = parser.name(COLUMN_NAMES)?;
                parser.expect("as")?;
                Ok((name, parser.window()?))
            })?;
        }
        Ok(select)
    }

    fn item(&mut self) -> Result<Item, SqlError> {
        let place = self.place();
        let star = Lexeme::Operator("*".to_owned());
        if self.peek() == &star {
            self.advance();
            return Ok(Item::All(Vec::new(), place));
        }
        // `table.*` and `schema.table.*`.
        for length in [1, 2] {
            let names = (0..length).all(|index| {
                matches!(self.token(2 * index).lexeme, Lexeme::Word(_) | Lexeme::Quoted(_))
                    && self.sign_at(2 * index + 1, '.')
            });
            if names && self.token(2 * length).lexeme == star {
                let mut qualifier = vec![self.name(COLUMN_NAMES)?];
                self.further_names(&mut qualifier)?;
                self.at += 2;
                return Ok(Item::All(qualifier, place));
            }
        }
        let value = self.expression()?;
        let alias = if self.accept("as") {
            Some(self.name("")?)
        } else {
            match self.peek() {
                Lexeme::Quoted(_) => Some(self.name("")?),
                Lexeme::Word(word)
                    if facts().keywords.get(word.as_str()).is_none_or(|k| k.bare) =>
                {
                    Some(self.name("")?)
                }
                _ => None,
            }
        };
        Ok(Item::Value(value, alias))
    }

    /// Reads `ORDER BY ...`.
    pub(super) fn order_by(&mut self) -> Result<Vec<SortKey>, SqlError> {
        self.expect("order")?;
        self.expect("by")?;
        self.list(|parser| {
            let value = parser.expression()?;
            if parser.word() == "using" {
                return parser.refuse("ORDER BY ... USING");
            }
            let descending = parser.accept("desc");
            if !descending {
                parser.accept("asc");
            }
            let mut nulls_first = descending;
            if parser.accept("nulls") {
                nulls_first = parser.accept("first");
                if !nulls_first {
                    parser.expect("last")?;
                }
            }
            Ok(SortKey { value, descending, nulls_first })
        })
    }

    /// Reads `(PARTITION BY ... ORDER BY ... ROWS ...)`.
    pub(super) fn window(&mut self) -> Result<Window, SqlError> {
        self.expect_sign('(')?;
        let mut window = Window::default();
        if !self.sign_at(0, ')')
            && !matches!(self.word(), "partition" | "order" | "rows" | "range" | "groups")
        {
            window.base = Some(self.name(COLUMN_NAMES)?);
        }
        if self.accept("partition") {
            self.expect("by")?;
            window.partition = self.list(Parser::expression)?;
        }
        if self.word() == "order" {
            window.order = self.order_by()?;
        }
        let unit = match self.word() {
            "rows" => "ROWS",
            "range" => "RANGE",
            "groups" => "GROUPS",
            _ => "",
        };
        if !unit.is_empty() {
            self.advance();
            let (start, end) = if self.accept("between") {
                let start = self.bound()?;
                self.expect("and")?;
                (start, self.bound()?)
            } else {
                (self.bound()?, Bound::Current)
            };
            window.frame = Some(Frame { unit, start, end });
            if self.word() == "exclude" {
                return self.refuse("EXCLUDE");
            }
        }
        self.expect_sign(')')?;
        Ok(window)
    }

    fn bound(&mut self) -> Result<Bound, SqlError> {
        if self.accept("current") {
            self.expect("row")?;
            return Ok(Bound::Current);
        }
        let count = if self.accept("unbounded") {
            None
        } else {
            let Lexeme::Number(_) = self.peek() else {
                return self.refuse("a frame of a window that is not a number of rows");
            };
            Some(self.small_number()?.unsigned_abs())
        };
        if self.accept("preceding") {
            return Ok(count.map_or(Bound::First, Bound::Preceding));
        }
        self.expect("following")?;
        Ok(count.map_or(Bound::Last, Bound::Following))
    }
}
