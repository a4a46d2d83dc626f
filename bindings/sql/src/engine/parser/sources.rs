//! `FROM`: tables, functions, queries, and joins of them.

use super::{COLUMN_NAMES, Parser};
use crate::engine::SqlError;
use crate::engine::facts::facts;
use crate::engine::lexer::Lexeme;
use crate::engine::syntax::{Alias, Call, JoinCondition, JoinKind, Source};

impl Parser<'_> {
    /// Reads an item of `FROM`, with the joins that follow it.
    pub(super) fn source(&mut self) -> Result<Source, SqlError> {
        self.part(|parser| {
            let mut left = parser.single_source()?;
            while parser.starts_join() {
                left = parser.join(left)?;
            }
            Ok(left)
        })
    }

    fn starts_join(&self) -> bool {
        match self.word() {
            "join" | "inner" | "cross" | "full" | "natural" => true,
            "left" | "right" => matches!(self.word_at(1), "join" | "outer"),
            _ => false,
        }
    }

    fn join(&mut self, left: Source) -> Result<Source, SqlError> {
        self.stack.check()?;
        let place = self.place();
        let natural = self.accept("natural");
        let cross = !natural && self.accept("cross");
        let kind = match self.word() {
            "left" => JoinKind::Left,
            "right" => JoinKind::Right,
            "full" => JoinKind::Full,
            _ => JoinKind::Inner,
        };
        if kind != JoinKind::Inner {
            self.advance();
            self.accept("outer");
        } else if !cross {
            self.accept("inner");
        }
        self.expect("join")?;
        self.link(place)?;
        let mut right = self.single_source()?;
        let condition = if cross {
            JoinCondition::None
        } else if natural {
            JoinCondition::Natural
        } else {
            // `a JOIN b JOIN c ON ... ON ...` joins b and c first.
            while self.starts_join() {
                right = self.join(right)?;
            }
            if self.accept("using") {
                let columns = self.name_list()?;
                if self.word() == "as" {
                    return self.refuse("USING ... AS");
                }
                JoinCondition::Using(columns)
            } else {
                self.expect("on")?;
                JoinCondition::On(self.expression()?)
            }
        };
        Ok(Source::Join { kind, left: Box::new(left), right: Box::new(right), condition, place })
    }

    fn single_source(&mut self) -> Result<Source, SqlError> {
        self.stack.check()?;
        let place = self.place();
        let lateral = self.accept("lateral");
        if self.accept_sign('(') {
            let mut ahead = 0;
            while self.sign_at(ahead, '(') {
                ahead += 1;
            }
            if !matches!(self.word_at(ahead), "select" | "values" | "with" | "table") {
                let inner = self.source()?;
                self.expect_sign(')')?;
                if self.alias()?.is_some() {
                    return self.refuse("a name for a join");
                }
                return Ok(inner);
            }
            if lateral {
                return self.refuse("LATERAL before a query");
            }
            let query = Box::new(self.query()?);
            self.expect_sign(')')?;
            let Some(alias) = self.alias()? else {
                return Err(SqlError::new("42601", "subquery in FROM must have an alias").at(place));
            };
            return Ok(Source::Query { query, alias });
        }
        if self.word() == "only" {
            return self.refuse("ONLY");
        }
        let mut name = vec![match self.peek() {
            Lexeme::Word(_) => self.name("UCT")?,
            _ => self.name(COLUMN_NAMES)?,
        }];
        self.further_names(&mut name)?;
        if self.accept_sign('(') {
            let mut call = Call { name, ..Call::default() };
            if !self.accept_sign(')') {
                call.arguments = self.list(Parser::expression)?;
                self.expect_sign(')')?;
            }
            if self.word() == "with" {
                return self.refuse("WITH ORDINALITY");
            }
            return Ok(Source::Function { call: Box::new(call), alias: self.alias()?, place });
        }
        if let Lexeme::Operator(_) = self.peek() {
            return self.refuse("this table");
        }
        let alias = self.alias()?;
        if self.word() == "tablesample" {
            return self.refuse("TABLESAMPLE");
        }
        Ok(Source::Table { name, alias, place })
    }

    /// Reads the name of a table, without anything else.
    pub(super) fn table_name(&mut self) -> Result<Source, SqlError> {
        let place = self.place();
        let mut name = vec![self.name(COLUMN_NAMES)?];
        self.further_names(&mut name)?;
        Ok(Source::Table { name, alias: None, place })
    }

    /// Reads `AS name (columns)`, if it is there.
    fn alias(&mut self) -> Result<Option<Alias>, SqlError> {
        let explicit = self.accept("as");
        let follows = match self.peek() {
            Lexeme::Quoted(_) => true,
            Lexeme::Word(word) => {
                facts().keywords.get(word.as_str()).is_none_or(|k| COLUMN_NAMES.contains(k.kind))
            }
            _ => false,
        };
        if !follows {
            return if explicit { Err(self.unexpected()) } else { Ok(None) };
        }
        let name = self.name(COLUMN_NAMES)?;
        let columns = if self.sign_at(0, '(') { self.name_list()? } else { Vec::new() };
        Ok(Some(Alias { name, columns }))
    }
}
