//! Names of types.

use super::{FUNCTION_NAMES, Parser};
use crate::engine::SqlError;
use crate::engine::lexer::Lexeme;
use crate::engine::syntax::TypeName;

impl Parser<'_> {
    /// Reads a type, such as `numeric(10, 2)[]`.
    pub(super) fn type_name(&mut self) -> Result<TypeName, SqlError> {
        let mut named = self.simple_type()?;
        loop {
            if self.accept_sign('[') {
                if let Lexeme::Number(_) = self.peek() {
                    self.advance();
                }
                self.expect_sign(']')?;
                named.array = true;
            } else if self.accept("array") {
                named.array = true;
            } else {
                return Ok(named);
            }
        }
    }

    fn simple_type(&mut self) -> Result<TypeName, SqlError> {
        let word = self.word().to_owned();
        let mut name = match word.as_str() {
            "int" | "integer" => "int4",
            "smallint" => "int2",
            "bigint" => "int8",
            "real" => "float4",
            "boolean" => "bool",
            "decimal" | "dec" | "numeric" => "numeric",
            "character" | "char" | "nchar" | "national" => "bpchar",
            "varchar" => "varchar",
            "time" | "timestamp" | "interval" => &word,
            "double" => "float8",
            "float" | "bit" | "setof" => return self.refuse("this type"),
            _ => "",
        }
        .to_owned();
        if name.is_empty() {
            let mut names = vec![self.name(FUNCTION_NAMES)?];
            self.further_names(&mut names)?;
            name = match names.as_slice() {
                [name] => name.clone(),
                [schema, name] if schema == "pg_catalog" => name.clone(),
                _ => return self.refuse("a type outside of pg_catalog"),
            };
        } else {
            self.advance();
            match word.as_str() {
                "double" => self.expect("precision")?,
                "national" => return self.refuse("national character"),
                "character" | "char" if self.accept("varying") => "varchar".clone_into(&mut name),
                _ => {}
            }
        }
        let mut modifiers = Vec::new();
        if self.accept_sign('(') {
            modifiers = self.list(Parser::small_number)?;
            self.expect_sign(')')?;
        }
        if word == "time" || word == "timestamp" {
            let with = self.word() == "with";
            if (with || self.word() == "without") && self.word_at(1) == "time" {
                self.at += 2;
                self.expect("zone")?;
                if with {
                    name.push_str("tz");
                }
            }
        }
        if word == "interval" && self.is_interval_field() {
            return self.refuse("an interval of given fields");
        }
        Ok(TypeName { name, modifiers, array: false })
    }

    pub(super) fn is_interval_field(&self) -> bool {
        matches!(self.word(), "year" | "month" | "day" | "hour" | "minute" | "second")
    }

    /// Reads a whole number without a sign.
    pub(super) fn small_number(&mut self) -> Result<i32, SqlError> {
        let Lexeme::Number(number) = self.peek() else { return Err(self.unexpected()) };
        let Ok(number) = number.parse() else { return Err(self.unexpected()) };
        self.advance();
        Ok(number)
    }
}
