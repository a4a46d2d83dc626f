//! Operators, by the precedence that PostgreSQL gives them.

use super::Parser;
use crate::engine::SqlError;
use crate::engine::lexer::Lexeme;
use crate::engine::syntax::{Call, Choices, Node, Syntax};

/// Precedence, from the loosest.
mod binds {
    pub(super) const OR: u8 = 1;
    pub(super) const AND: u8 = 2;
    pub(super) const NOT: u8 = 3;
    pub(super) const IS: u8 = 4;
    pub(super) const COMPARISON: u8 = 5;
    pub(super) const LIKE: u8 = 6;
    pub(super) const OTHER: u8 = 7;
    pub(super) const SUM: u8 = 8;
    pub(super) const PRODUCT: u8 = 9;
    pub(super) const POWER: u8 = 10;
    pub(super) const AT: u8 = 11;
    pub(super) const COLLATE: u8 = 12;
    pub(super) const SIGN: u8 = 13;
    pub(super) const CAST: u8 = 14;
}

/// Returns the precedence of an operator between two operands.
fn precedence(operator: &str) -> u8 {
    match operator {
        "<" | ">" | "=" | "<=" | ">=" | "<>" => binds::COMPARISON,
        "+" | "-" => binds::SUM,
        "*" | "/" | "%" => binds::PRODUCT,
        "^" => binds::POWER,
        _ => binds::OTHER,
    }
}

impl Parser<'_> {
    /// Reads an expression.
    pub(super) fn expression(&mut self) -> Result<Node, SqlError> {
        self.operators(0, false)
    }

    /// Reads an expression without operators that are written in words.
    pub(super) fn plain_expression(&mut self) -> Result<Node, SqlError> {
        self.operators(0, true)
    }

    /// Reads an expression whose operators bind at least as tightly as `least`. The low end of
    /// `BETWEEN` is `plain`: it has no `AND`, and nothing else that is written in words.
    fn operators(&mut self, least: u8, plain: bool) -> Result<Node, SqlError> {
        self.part(|parser| parser.operand_and_operators(least, plain))
    }

    fn operand_and_operators(&mut self, least: u8, plain: bool) -> Result<Node, SqlError> {
        self.stack.check()?;
        let place = self.place();
        let first = match self.peek() {
            Lexeme::Word(word) if word == "not" && !plain => {
                self.advance();
                let operand = self.operators(binds::NOT, false)?;
                Node { syntax: Syntax::Not(Box::new(operand)), place }
            }
            Lexeme::Operator(operator) if operator != "*" && operator != "=>" => {
                let operator = operator.clone();
                self.advance();
                let sign = operator == "-" || operator == "+";
                let binds = if sign { binds::SIGN } else { binds::OTHER + 1 };
                let operand = self.operators(binds, plain)?;
                negated(operator, operand, place)
            }
            _ => self.operand()?,
        };
        self.further_operators(first, least, plain)
    }

    /// Reads the operators after an operand.
    pub(super) fn further_operators(
        &mut self,
        mut left: Node,
        least: u8,
        plain: bool,
    ) -> Result<Node, SqlError> {
        // `a < b < c` is an error: such an operator does not take its own kind as left side.
        let mut not_again = 0;
        while let Some(binds) = self.next_precedence(plain) {
            if binds < least {
                break;
            }
            if binds == not_again {
                return Err(self.unexpected());
            }
            let place = self.place();
            let quantified;
            (left, quantified) = match self.peek().clone() {
                Lexeme::Cast => {
                    self.advance();
                    let target = self.type_name()?;
                    (Node { syntax: Syntax::Cast(Box::new(left), target), place }, true)
                }
                Lexeme::Operator(operator) => {
                    self.advance();
                    self.operation(left, operator, binds, plain, place)?
                }
                _ => self.word_operator(left, binds, plain, place)?,
            };
            let single = matches!(binds, binds::IS | binds::COMPARISON | binds::LIKE);
            not_again = if single && !quantified { binds } else { 0 };
            self.link(place)?;
        }
        Ok(left)
    }

    /// Returns the precedence of the operator that comes next, if one does.
    fn next_precedence(&self, plain: bool) -> Option<u8> {
        let words = |word: &str| match word {
            "or" => binds::OR,
            "and" => binds::AND,
            "isnull" | "notnull" => binds::IS,
            "between" | "in" | "like" | "ilike" | "similar" => binds::LIKE,
            _ => 0,
        };
        let binds = match self.peek() {
            Lexeme::Cast => binds::CAST,
            Lexeme::Operator(operator) if operator != "=>" => precedence(operator),
            Lexeme::Word(word) => match word.as_str() {
                "operator" if self.sign_at(1, '(') => binds::OTHER,
                "is" if !plain
                    || self.word_at(1) == "distinct"
                    || self.word_at(2) == "distinct" =>
                {
                    binds::IS
                }
                _ if plain => 0,
                "not" if words(self.word_at(1)) == binds::LIKE => binds::LIKE,
                "at" if self.word_at(1) == "time" => binds::AT,
                "collate" => binds::COLLATE,
                word => words(word),
            },
            _ => 0,
        };
        (binds != 0).then_some(binds)
    }

    /// Reads the right side of an operator, or `ANY (...)`. Returns true after the latter.
    fn operation(
        &mut self,
        left: Node,
        operator: String,
        binds: u8,
        plain: bool,
        place: usize,
    ) -> Result<(Node, bool), SqlError> {
        let left = Box::new(left);
        if matches!(self.word(), "any" | "some" | "all") && self.sign_at(1, '(') {
            let all = self.word() == "all";
            self.at += 2;
            let choices = if self.starts_query() {
                Choices::Query(Box::new(self.query()?))
            } else {
                Choices::List(vec![self.expression()?])
            };
            self.expect_sign(')')?;
            let syntax = Syntax::Quantified(left, operator, all, choices);
            return Ok((Node { syntax, place }, true));
        }
        let right = self.operators(binds + 1, plain)?;
        Ok((
            Node { syntax: Syntax::Operation(operator, Some(left), Box::new(right)), place },
            false,
        ))
    }

    /// Reads an operator that is written in words, and what follows it.
    fn word_operator(
        &mut self,
        left: Node,
        binds: u8,
        plain: bool,
        place: usize,
    ) -> Result<(Node, bool), SqlError> {
        let word = self.word().to_owned();
        self.advance();
        // What ends with an operand of its own may not be followed by another such operator.
        let done = |syntax| Ok((Node { syntax, place }, false));
        let closed = |syntax| Ok((Node { syntax, place }, true));
        match word.as_str() {
            "or" => {
                let right = self.operators(binds + 1, false)?;
                return done(Syntax::Or(Box::new(left), Box::new(right)));
            }
            "and" => {
                let right = self.operators(binds + 1, false)?;
                return done(Syntax::And(Box::new(left), Box::new(right)));
            }
            "isnull" => return closed(Syntax::IsNull(Box::new(left))),
            "notnull" => return closed(not(Syntax::IsNull(Box::new(left)), place)),
            "is" => {
                let open = self.word() == "distinct" || self.word_at(1) == "distinct";
                let syntax = self.test(left, plain, place)?;
                return if open { done(syntax) } else { closed(syntax) };
            }
            "at" => {
                self.expect("time")?;
                self.expect("zone")?;
                let zone = self.operators(binds + 1, false)?;
                let name = vec!["pg_catalog".to_owned(), "timezone".to_owned()];
                let call = Call { name, arguments: vec![zone, left], ..Call::default() };
                return done(Syntax::Call(Box::new(call)));
            }
            "collate" => {
                let mut name = vec![self.name(super::COLUMN_NAMES)?];
                self.further_names(&mut name)?;
                let name = name.pop().unwrap_or_default();
                return done(Syntax::Collate(Box::new(left), name));
            }
            "operator" => {
                self.expect_sign('(')?;
                while !matches!(self.peek(), Lexeme::Operator(_)) {
                    if self.name(super::COLUMN_NAMES)? != "pg_catalog" {
                        return self.refuse("an operator outside of pg_catalog");
                    }
                    self.expect_sign('.')?;
                }
                let Lexeme::Operator(operator) = self.peek().clone() else {
                    return Err(self.unexpected());
                };
                self.advance();
                self.expect_sign(')')?;
                return self.operation(left, operator, binds, plain, place);
            }
            _ => {}
        }
        let negated = word == "not";
        let word = if negated { self.word().to_owned() } else { word };
        self.at += usize::from(negated);
        let syntax = match word.as_str() {
            "between" => {
                if self.accept("symmetric") {
                    return self.refuse("BETWEEN SYMMETRIC");
                }
                self.accept("asymmetric");
                let low = self.operators(0, true)?;
                self.expect("and")?;
                let high = self.operators(binds + 1, false)?;
                Syntax::Between(Box::new(left), Box::new(low), Box::new(high))
            }
            "in" => {
                self.expect_sign('(')?;
                let choices = if self.starts_query() {
                    Choices::Query(Box::new(self.query()?))
                } else {
                    Choices::List(self.list(Parser::expression)?)
                };
                self.expect_sign(')')?;
                Syntax::In(Box::new(left), choices)
            }
            "like" | "ilike" => {
                let operator = match (word.as_str(), negated) {
                    ("like", false) => "~~",
                    ("like", true) => "!~~",
                    (_, false) => "~~*",
                    (_, true) => "!~~*",
                };
                let (mut node, quantified) =
                    self.operation(left, operator.to_owned(), binds, false, place)?;
                if self.accept("escape") {
                    let escape = self.operators(binds + 1, false)?;
                    if let Syntax::Operation(_, _, pattern) = &mut node.syntax {
                        let name = vec!["pg_catalog".to_owned(), "like_escape".to_owned()];
                        let arguments = vec![(**pattern).clone(), escape];
                        let call = Call { name, arguments, ..Call::default() };
                        **pattern = Node { syntax: Syntax::Call(Box::new(call)), place };
                    } else {
                        return self.refuse("ESCAPE after ANY");
                    }
                }
                return Ok((node, quantified));
            }
            _ => return self.refuse("SIMILAR TO"),
        };
        let syntax = if negated { not(syntax, place) } else { syntax };
        if word == "in" { closed(syntax) } else { done(syntax) }
    }

    /// Reads what follows `IS`.
    fn test(&mut self, left: Node, plain: bool, place: usize) -> Result<Syntax, SqlError> {
        let negated = self.accept("not");
        let left = Box::new(left);
        let word = self.word().to_owned();
        self.advance();
        let syntax = match word.as_str() {
            "null" => Syntax::IsNull(left),
            "true" => Syntax::IsTruth(left, Some(true)),
            "false" => Syntax::IsTruth(left, Some(false)),
            "unknown" => Syntax::IsTruth(left, None),
            "distinct" => {
                self.expect("from")?;
                let right = self.operators(binds::IS + 1, plain)?;
                Syntax::Distinct(left, Box::new(right))
            }
            _ => {
                self.at -= 1;
                return Err(self.unexpected());
            }
        };
        Ok(if negated { not(syntax, place) } else { syntax })
    }
}

fn not(syntax: Syntax, place: usize) -> Syntax {
    Syntax::Not(Box::new(Node { syntax, place }))
}

/// Applies a prefix operator. `-5` is a constant of its own, so that `-9223372036854775808` is one.
fn negated(operator: String, operand: Node, place: usize) -> Node {
    let syntax = match operand.syntax {
        Syntax::Number(number) if operator == "-" => {
            Syntax::Number(match number.strip_prefix('-') {
                Some(number) => number.to_owned(),
                None => format!("-{number}"),
            })
        }
        syntax => {
            let operand = Node { syntax, place: operand.place };
            Syntax::Operation(operator, None, Box::new(operand))
        }
    };
    Node { syntax, place }
}
