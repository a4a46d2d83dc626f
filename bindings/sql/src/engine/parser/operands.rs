//! Constants, columns, calls and everything in brackets.

use super::{FUNCTION_NAMES, Parser, is_name};
use crate::engine::SqlError;
use crate::engine::lexer::Lexeme;
use crate::engine::syntax::{Call, Case, Node, Query, Special, Syntax, TypeName, Window};

/// Contents of brackets.
enum Brackets {
    Query(Box<Query>),
    Nodes(Vec<Node>),
}

/// Functions that are called without brackets.
const CURRENT: &[&str] = &[
    "current_catalog",
    "current_date",
    "current_role",
    "current_schema",
    "current_timestamp",
    "current_user",
    "session_user",
    "user",
];

impl Parser<'_> {
    /// Reads an operand, with its subscripts and fields.
    pub(super) fn operand(&mut self) -> Result<Node, SqlError> {
        let place = self.place();
        let syntax = match self.peek().clone() {
            Lexeme::Number(number) => {
                self.advance();
                Syntax::Number(number)
            }
            Lexeme::Text(text) => {
                self.advance();
                Syntax::Text(text)
            }
            Lexeme::Parameter(number) => {
                self.advance();
                return self.parts(Node { syntax: Syntax::Parameter(number), place });
            }
            Lexeme::Sign('(') => {
                let syntax = match self.brackets()? {
                    Brackets::Query(query) => Syntax::Subquery(query),
                    Brackets::Nodes(mut nodes) => match nodes.pop() {
                        Some(node) if nodes.is_empty() => node.syntax,
                        _ => Syntax::Row,
                    },
                };
                return self.parts(Node { syntax, place });
            }
            Lexeme::Word(word) => return self.word_operand(&word, place),
            Lexeme::Quoted(_) => return self.named_operand(place),
            _ => return Err(self.unexpected()),
        };
        Ok(Node { syntax, place })
    }

    /// Reads `[1]` and `.field` after an operand.
    fn parts(&mut self, mut node: Node) -> Result<Node, SqlError> {
        loop {
            let place = node.place;
            let syntax = if self.accept_sign('[') {
                let index = self.expression()?;
                if self.peek() == &Lexeme::Sign(']') {
                    self.advance();
                    Syntax::Element(Box::new(node), Box::new(index))
                } else {
                    return self.refuse("a slice of an array");
                }
            } else if self.accept_sign('.') {
                Syntax::Field(Box::new(node), self.name("")?)
            } else {
                return Ok(node);
            };
            node = Node { syntax, place };
            self.link(place)?;
        }
    }

    /// Reads brackets with expressions, or with a query, which may be in brackets itself.
    fn brackets(&mut self) -> Result<Brackets, SqlError> {
        self.stack.check()?;
        self.expect_sign('(')?;
        if self.starts_query() {
            let query = Box::new(self.query()?);
            self.expect_sign(')')?;
            return Ok(Brackets::Query(query));
        }
        let mut nodes = if self.sign_at(0, '(') {
            let place = self.place();
            let syntax = match self.brackets()? {
                Brackets::Query(query) => {
                    if self.accept_sign(')') {
                        return Ok(Brackets::Query(query));
                    }
                    let goes_on = ["union", "intersect", "except", "order", "limit", "offset"];
                    if goes_on.contains(&self.word()) {
                        return self.refuse("this query in brackets");
                    }
                    Syntax::Subquery(query)
                }
                Brackets::Nodes(mut nodes) => match nodes.pop() {
                    Some(node) if nodes.is_empty() => node.syntax,
                    _ => Syntax::Row,
                },
            };
            let first = self.parts(Node { syntax, place })?;
            vec![self.further_operators(first, 0, false)?]
        } else {
            vec![self.expression()?]
        };
        while self.accept_sign(',') {
            nodes.push(self.expression()?);
        }
        self.expect_sign(')')?;
        Ok(Brackets::Nodes(nodes))
    }

    fn word_operand(&mut self, word: &str, place: usize) -> Result<Node, SqlError> {
        let called = self.sign_at(1, '(');
        let syntax = match word {
            "null" => Syntax::Null,
            "true" => Syntax::Truth(true),
            "false" => Syntax::Truth(false),
            "case" => return self.case(place),
            "cast" if called => {
                self.at += 2;
                let value = self.expression()?;
                self.expect("as")?;
                let target = self.type_name()?;
                self.expect_sign(')')?;
                return Ok(Node { syntax: Syntax::Cast(Box::new(value), target), place });
            }
            "exists" if called => {
                self.advance();
                let Brackets::Query(query) = self.brackets()? else {
                    return Err(self.unexpected());
                };
                return Ok(Node { syntax: Syntax::Exists(query), place });
            }
            "array" => return self.array(place),
            "row" if called => return self.refuse("ROW"),
            "coalesce" if called => return self.special(Special::Coalesce, place),
            "greatest" if called => return self.special(Special::Greatest, place),
            "least" if called => return self.special(Special::Least, place),
            "nullif" if called => return self.special(Special::NullIf, place),
            "extract" | "position" | "substring" | "trim" if called => {
                return self.worded_call(word, place);
            }
            "overlay" | "normalize" | "grouping" | "xmlelement" if called => {
                return self.refuse(word);
            }
            _ if !called && CURRENT.contains(&word) => {
                let name = CURRENT.iter().find(|name| **name == word);
                Syntax::Current(name.copied().unwrap_or_default())
            }
            "localtime" | "localtimestamp" | "current_time" => return self.refuse(word),
            _ => return self.typed_or_named(place),
        };
        self.advance();
        Ok(Node { syntax, place })
    }

    fn special(&mut self, special: Special, place: usize) -> Result<Node, SqlError> {
        self.at += 2;
        let arguments = self.list(Parser::expression)?;
        if special == Special::NullIf && arguments.len() != 2 {
            return Err(self.unexpected());
        }
        self.expect_sign(')')?;
        Ok(Node { syntax: Syntax::Special(special, arguments), place })
    }

    fn case(&mut self, place: usize) -> Result<Node, SqlError> {
        self.stack.check()?;
        self.advance();
        let operand = if self.word() == "when" { None } else { Some(self.expression()?) };
        let mut branches = Vec::new();
        while self.accept("when") {
            let condition = self.expression()?;
            self.expect("then")?;
            branches.push((condition, self.expression()?));
        }
        if branches.is_empty() {
            return Err(self.unexpected());
        }
        let otherwise = if self.accept("else") { Some(self.expression()?) } else { None };
        self.expect("end")?;
        let case = Case { operand, branches, otherwise };
        Ok(Node { syntax: Syntax::Case(Box::new(case)), place })
    }

    fn array(&mut self, place: usize) -> Result<Node, SqlError> {
        self.advance();
        if self.sign_at(0, '(') {
            let Brackets::Query(query) = self.brackets()? else { return Err(self.unexpected()) };
            return Ok(Node { syntax: Syntax::ArrayOf(query), place });
        }
        self.expect_sign('[')?;
        let elements =
            if self.sign_at(0, ']') { Vec::new() } else { self.list(Parser::expression)? };
        self.expect_sign(']')?;
        self.parts(Node { syntax: Syntax::Array(elements), place })
    }

    /// Reads `EXTRACT(hour FROM x)` and others whose arguments words keep apart.
    fn worded_call(&mut self, word: &str, place: usize) -> Result<Node, SqlError> {
        self.at += 2;
        let mut name = word;
        let arguments = match word {
            "extract" => {
                let field = match self.peek().clone() {
                    Lexeme::Text(field) | Lexeme::Word(field) | Lexeme::Quoted(field) => field,
                    _ => return Err(self.unexpected()),
                };
                let field = Node { syntax: Syntax::Text(field), place: self.place() };
                self.advance();
                self.expect("from")?;
                vec![field, self.expression()?]
            }
            "position" => {
                // The operands may not have an `IN` of their own.
                let part = self.plain_expression()?;
                self.expect("in")?;
                vec![self.plain_expression()?, part]
            }
            "substring" => {
                let mut arguments = self.list(Parser::expression)?;
                if self.accept("from") {
                    arguments.push(self.expression()?);
                    if self.accept("for") {
                        arguments.push(self.expression()?);
                    }
                } else if matches!(self.word(), "for" | "similar") {
                    return self.refuse("SUBSTRING without FROM");
                }
                arguments
            }
            _ => {
                name = match self.word() {
                    "leading" => "ltrim",
                    "trailing" => "rtrim",
                    _ => "btrim",
                };
                if matches!(self.word(), "leading" | "trailing" | "both") {
                    self.advance();
                }
                if self.accept("from") {
                    self.list(Parser::expression)?
                } else {
                    let first = self.expression()?;
                    if self.accept("from") {
                        let mut arguments = self.list(Parser::expression)?;
                        arguments.push(first);
                        arguments
                    } else {
                        let mut arguments = vec![first];
                        while self.accept_sign(',') {
                            arguments.push(self.expression()?);
                        }
                        arguments
                    }
                }
            }
        };
        self.expect_sign(')')?;
        let name = vec!["pg_catalog".to_owned(), name.to_owned()];
        let call = Call { name, arguments, ..Call::default() };
        Ok(Node { syntax: Syntax::Call(Box::new(call)), place })
    }

    /// Reads `timestamptz '2026-01-01'`, or what [`Parser::named_operand`] reads.
    fn typed_or_named(&mut self, place: usize) -> Result<Node, SqlError> {
        let wordy = match self.word() {
            "timestamp" | "time" => matches!(self.word_at(1), "with" | "without"),
            "double" => self.word_at(1) == "precision",
            "character" | "national" => true,
            _ => false,
        };
        let text_follows = matches!(self.token(1).lexeme, Lexeme::Text(_));
        let typed = wordy || (text_follows && is_name(self.word(), "UCT"));
        if !typed {
            return self.named_operand(place);
        }
        let target = if self.word() == "interval" {
            self.advance();
            TypeName { name: "interval".to_owned(), modifiers: Vec::new(), array: false }
        } else {
            self.type_name()?
        };
        let Lexeme::Text(text) = self.peek().clone() else { return Err(self.unexpected()) };
        let value = Node { syntax: Syntax::Text(text), place: self.place() };
        self.advance();
        if target.name == "interval" && self.is_interval_field() {
            return self.refuse("an interval of given fields");
        }
        Ok(Node { syntax: Syntax::Cast(Box::new(value), target), place })
    }

    /// Reads a column, or a call of a function.
    fn named_operand(&mut self, place: usize) -> Result<Node, SqlError> {
        let mut name = vec![self.name("UCT")?];
        self.further_names(&mut name)?;
        if !self.sign_at(0, '(') {
            if name.len() == 1 && matches!(&self.token(0).lexeme, Lexeme::Sign('.')) {
                return Err(self.unexpected());
            }
            if let (Lexeme::Word(word), 1) = (&self.tokens[self.at - 1].lexeme, name.len())
                && !is_name(word, super::COLUMN_NAMES)
            {
                self.at -= 1;
                return Err(self.unexpected());
            }
            return self.parts(Node { syntax: Syntax::Column(name), place });
        }
        if let (Lexeme::Word(word), 1) = (&self.tokens[self.at - 1].lexeme, name.len())
            && !is_name(word, FUNCTION_NAMES)
        {
            return Err(self.unexpected());
        }
        self.call(name, place)
    }

    fn call(&mut self, name: Vec<String>, place: usize) -> Result<Node, SqlError> {
        self.expect_sign('(')?;
        let mut call = Call { name, ..Call::default() };
        if self.peek() == &Lexeme::Operator("*".to_owned()) {
            self.advance();
            call.star = true;
        } else if !self.sign_at(0, ')') {
            call.distinct = self.accept("distinct");
            if !call.distinct {
                self.accept("all");
            }
            if self.word() == "variadic" {
                return self.refuse("VARIADIC");
            }
            call.arguments = self.list(Parser::expression)?;
            if matches!(self.peek(), Lexeme::Operator(arrow) if arrow == "=>") {
                return self.refuse("an argument with a name");
            }
            if self.word() == "order" {
                call.order = self.order_by()?;
            }
        }
        self.expect_sign(')')?;
        if self.accept("within") {
            self.expect("group")?;
            self.expect_sign('(')?;
            call.within = self.order_by()?;
            self.expect_sign(')')?;
        }
        if self.word() == "filter" && self.sign_at(1, '(') {
            self.at += 2;
            self.expect("where")?;
            call.filter = Some(self.expression()?);
            self.expect_sign(')')?;
        }
        if self.accept("over") {
            call.over = Some(if self.sign_at(0, '(') {
                self.window()?
            } else {
                let base = Some(self.name(super::COLUMN_NAMES)?);
                Window { base, named: true, ..Window::default() }
            });
        }
        Ok(Node { syntax: Syntax::Call(Box::new(call)), place })
    }
}
