//! Text to [`Token`]s, by the rules of PostgreSQL 15.

use super::SqlError;

/// Most bytes of a name; what is longer is cut.
const NAME_BYTES: usize = 63;

/// A word, a constant, an operator or a sign.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Lexeme {
    /// Keyword or name without quotes, in small letters.
    Word(String),
    /// Name in quotes.
    Quoted(String),
    Number(String),
    Text(String),
    /// `$1`.
    Parameter(usize),
    Operator(String),
    /// One of `( ) [ ] , . ;`.
    Sign(char),
    /// `::`.
    Cast,
    End,
}

/// Lexeme, and the bytes of the text that it is.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub lexeme: Lexeme,
    pub start: usize,
    pub end: usize,
}

/// Returns the tokens of a text; the last one is [`Lexeme::End`].
///
/// # Errors
/// `42601` for what cannot be a token, `0A000` for bit strings and the like.
pub(super) fn tokens(text: &str) -> Result<Vec<Token>, SqlError> {
    let mut lexer = Lexer { text, at: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blanks()?;
        let start = lexer.at;
        let lexeme = lexer.lexeme().map_err(|error| error.at(start))?;
        let done = lexeme == Lexeme::End;
        tokens.push(Token { lexeme, start, end: lexer.at });
        if done {
            return Ok(tokens);
        }
    }
}

/// Cuts a name to the length that PostgreSQL keeps.
pub(super) fn cut_name(name: &str) -> &str {
    let mut end = name.len().min(NAME_BYTES);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    &name[..end]
}

struct Lexer<'t> {
    text: &'t str,
    at: usize,
}

fn starts_name(character: char) -> bool {
    character.is_ascii_alphabetic() || character == '_' || !character.is_ascii()
}

fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\n' | '\r' | '\x0c')
}

fn syntax(message: impl Into<String>) -> SqlError {
    SqlError::new("42601", message)
}

impl<'t> Lexer<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let character = self.peek();
        self.at += character.map_or(0, char::len_utf8);
        character
    }

    fn take_while(&mut self, accept: impl Fn(char) -> bool) -> &'t str {
        let rest = self.rest();
        let length = rest.find(|character| !accept(character)).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    /// Skips blanks and comments.
    fn skip_blanks(&mut self) -> Result<(), SqlError> {
        loop {
            self.take_while(is_blank);
            if self.rest().starts_with("--") {
                self.take_while(|character| character != '\n' && character != '\r');
            } else if self.rest().starts_with("/*") {
                let start = self.at;
                let mut depth = 0;
                loop {
                    let rest = self.rest();
                    if rest.starts_with("/*") {
                        depth += 1;
                        self.at += 2;
                    } else if rest.starts_with("*/") {
                        depth -= 1;
                        self.at += 2;
                    } else if self.next().is_none() {
                        return Err(syntax("unterminated /* comment").at(start));
                    }
                    if depth == 0 {
                        break;
                    }
                }
            } else {
                return Ok(());
            }
        }
    }

    fn lexeme(&mut self) -> Result<Lexeme, SqlError> {
        let rest = self.rest();
        let Some(first) = rest.chars().next() else { return Ok(Lexeme::End) };
        let second = rest[first.len_utf8()..].chars().next();
        match first {
            '\'' => self.text_constant().map(Lexeme::Text),
            'e' | 'E' if second == Some('\'') => {
                self.at += 1;
                self.escaped_text().map(Lexeme::Text)
            }
            'b' | 'B' | 'x' | 'X' | 'n' | 'N' if second == Some('\'') => {
                Err(SqlError::unsupported(format!("the constant {first}'...'")))
            }
            'u' | 'U' if rest[1..].starts_with("&'") || rest[1..].starts_with("&\"") => {
                Err(SqlError::unsupported("a text or name with U&"))
            }
            '"' => self.quoted_name().map(Lexeme::Quoted),
            '$' => self.dollar(),
            '0'..='9' => self.number(),
            '.' if second.is_some_and(|digit| digit.is_ascii_digit()) => self.number(),
            _ if starts_name(first) => {
                let word = self.take_while(|character| {
                    starts_name(character) || character.is_ascii_digit() || character == '$'
                });
                Ok(Lexeme::Word(cut_name(&word.to_ascii_lowercase()).to_owned()))
            }
            ':' if second == Some(':') => {
                self.at += 2;
                Ok(Lexeme::Cast)
            }
            '(' | ')' | '[' | ']' | ',' | '.' | ';' => {
                self.at += 1;
                Ok(Lexeme::Sign(first))
            }
            _ => self.operator(),
        }
    }

    /// Reads `'it''s'`, and the further parts of it on other lines.
    fn text_constant(&mut self) -> Result<String, SqlError> {
        let mut value = String::new();
        self.at += 1;
        loop {
            value.push_str(self.take_while(|character| character != '\''));
            match self.next() {
                None => return Err(syntax("unterminated quoted string")),
                Some(_) if self.peek() == Some('\'') => {
                    self.at += 1;
                    value.push('\'');
                }
                Some(_) if self.goes_on() => {}
                Some(_) => return Ok(value),
            }
        }
    }

    /// Steps into the next part of a text constant, which has to be on another line.
    fn goes_on(&mut self) -> bool {
        let start = self.at;
        let blanks = self.take_while(is_blank);
        if blanks.contains(['\n', '\r']) && self.peek() == Some('\'') {
            self.at += 1;
            return true;
        }
        self.at = start;
        false
    }

    /// Reads the rest of `E'a\nb'`.
    fn escaped_text(&mut self) -> Result<String, SqlError> {
        let mut value = String::new();
        self.at += 1;
        loop {
            let character = self.next().ok_or_else(|| syntax("unterminated quoted string"))?;
            match character {
                '\'' if self.peek() == Some('\'') => {
                    self.at += 1;
                    value.push('\'');
                }
                '\'' if self.goes_on() => {}
                '\'' => return Ok(value),
                '\\' => {
                    let escaped =
                        self.next().ok_or_else(|| syntax("unterminated quoted string"))?;
                    value.push(match escaped {
                        'b' => '\x08',
                        'f' => '\x0c',
                        'n' => '\n',
                        'r' => '\r',
                        't' => '\t',
                        'u' | 'U' | 'x' | '0'..='9' => {
                            return Err(SqlError::unsupported("a character by its number"));
                        }
                        other => other,
                    });
                }
                other => value.push(other),
            }
        }
    }

    fn quoted_name(&mut self) -> Result<String, SqlError> {
        let mut name = String::new();
        self.at += 1;
        loop {
            name.push_str(self.take_while(|character| character != '"'));
            match self.next() {
                None => return Err(syntax("unterminated quoted identifier")),
                Some(_) if self.peek() == Some('"') => {
                    self.at += 1;
                    name.push('"');
                }
                Some(_) if name.is_empty() => {
                    return Err(syntax("zero-length delimited identifier"));
                }
                Some(_) => return Ok(cut_name(&name).to_owned()),
            }
        }
    }

    /// Reads `$1`, `$$text$$` or `$tag$text$tag$`.
    fn dollar(&mut self) -> Result<Lexeme, SqlError> {
        let start = self.at;
        self.at += 1;
        let digits = self.take_while(|character| character.is_ascii_digit());
        if !digits.is_empty() {
            if self.peek().is_some_and(starts_name) {
                return Err(syntax("trailing junk after parameter"));
            }
            let number = digits.parse().ok().filter(|number| (1..=65_535).contains(number));
            let missing = || SqlError::new("42P02", format!("there is no parameter ${digits}"));
            return number.map(Lexeme::Parameter).ok_or_else(missing);
        }
        self.take_while(|character| starts_name(character) || character.is_ascii_digit());
        if self.next() != Some('$') {
            return Err(syntax("syntax error at or near \"$\""));
        }
        let tag = &self.text[start..self.at];
        let length =
            self.rest().find(tag).ok_or_else(|| syntax("unterminated dollar-quoted string"))?;
        let value = self.rest()[..length].to_owned();
        self.at += length + tag.len();
        Ok(Lexeme::Text(value))
    }

    fn number(&mut self) -> Result<Lexeme, SqlError> {
        let start = self.at;
        let digit = |character: char| character.is_ascii_digit();
        self.take_while(digit);
        if self.peek() == Some('.') {
            self.at += 1;
            self.take_while(digit);
        }
        if let Some('e' | 'E') = self.peek() {
            let before = self.at;
            self.at += 1;
            if let Some('+' | '-') = self.peek() {
                self.at += 1;
            }
            if self.take_while(digit).is_empty() {
                self.at = before;
            }
        }
        if self.peek().is_some_and(starts_name) {
            return Err(syntax("trailing junk after numeric literal"));
        }
        Ok(Lexeme::Number(self.text[start..self.at].to_owned()))
    }

    fn operator(&mut self) -> Result<Lexeme, SqlError> {
        let start = self.at;
        let run = self.take_while(|character| "~!@#^&|`?+-*/%<>=".contains(character));
        // A comment may begin within the run.
        let comment = [run.find("--"), run.find("/*")].into_iter().flatten().min();
        let mut operator = &run[..comment.unwrap_or(run.len())];
        // `a=-1` are three tokens, unless the operator has a sign that SQL itself does not use.
        while operator.len() > 1
            && operator.ends_with(['+', '-'])
            && !operator[..operator.len() - 1]
                .contains(['~', '!', '@', '#', '^', '&', '|', '`', '?', '%'])
        {
            operator = &operator[..operator.len() - 1];
        }
        if operator.is_empty() {
            let character = self.text[start..].chars().next().unwrap_or_default();
            return Err(syntax(format!("syntax error at or near \"{character}\"")));
        }
        self.at = start + operator.len();
        Ok(Lexeme::Operator(if operator == "!=" { "<>".to_owned() } else { operator.to_owned() }))
    }
}
