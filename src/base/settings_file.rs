//! The one parser of settings files, which have a `name = value` on each line.
//!
//! People add quotes and trailing comments, as other formats allow. Neither can be part of a
//! number, a keyword or an address, so they are removed there. They can be part of a path, a prefix
//! or a name, and releases before 0.3 took them as such. Either reading could then start a member
//! in an empty directory, or give a lock two holders, so such a line is rejected.

use super::config::{SETTINGS, Setting, SettingType};
use super::{Error, NodeId, Result, Status, user_file};

const COMMENT_MARKERS: [&str; 3] = ["#", ";", "//"];
/// Word processors and chat programs replace straight quotes with the last four.
const QUOTES: [char; 6] = ['"', '\'', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}'];

/// Passes the name and the value of each line to `set`, which validates them. `extra` has the
/// caller's settings beyond [`SETTINGS`].
///
/// # Errors
/// Those of `set`, or [`Status::InvalidArgument`] for a malformed or ambiguous line. The message
/// starts with the line's number.
pub fn parse(
    text: &str,
    extra: &[Setting],
    set: &mut dyn FnMut(&str, &str) -> Result<()>,
) -> Result<()> {
    for (line, number) in user_file::normalize(text).lines().map(str::trim).zip(1_usize..) {
        if !line.is_empty() && !starts_comment(line) {
            assignment(line, extra).and_then(|(name, value)| set(name, value)).map_err(
                |error| Error::new(error.status(), format!("line {number}: {}", error.message())),
            )?;
        }
    }
    Ok(())
}

/// Returns the name of the environment variable for a setting.
pub fn variable_name(setting: &str) -> String {
    format!("TENURE_{}", setting.replace('.', "_").to_ascii_uppercase())
}

fn assignment<'a>(line: &'a str, extra: &[Setting]) -> Result<(&'a str, &'a str)> {
    let exported = line.strip_prefix("export").filter(|rest| rest.starts_with(char::is_whitespace));
    let Some((name, value)) = exported.unwrap_or(line).split_once('=') else {
        return Err(Error::new(Status::InvalidArgument, "expected key = value"));
    };
    let (name, value) = (name.trim(), value.trim());
    let is_named = |setting: &&Setting| setting.name == name || variable_name(setting.name) == name;
    let Some(setting) = SETTINGS.iter().chain(extra).find(is_named) else {
        return Ok((name, value));
    };
    let is_for_shell = exported.is_some() || name != setting.name;
    if is_for_shell && (value.starts_with('~') || value.contains(['$', '`'])) {
        let cause = "a shell would expand the value, but Tenure does not; write it out";
        return Err(Error::invalid(setting.name, cause));
    }
    Ok((setting.name, meaning(setting, value)?))
}

/// Returns what the text after `=` stands for.
fn meaning<'a>(setting: &Setting, value: &'a str) -> Result<&'a str> {
    let uncommented = match setting.value_type {
        SettingType::Number(..) | SettingType::Choice(_) => {
            value.split(['#', ';']).next().unwrap_or_default()
        }
        SettingType::Text(_) | SettingType::NodeId => value,
    };
    let bare = unquoted(without_comment(uncommented));
    let is_valid_as_written = match setting.value_type {
        SettingType::Number(..) | SettingType::Choice(_) => false,
        SettingType::Text(format) => !format.contains("host:port"),
        SettingType::NodeId => NodeId::new(value).is_ok(),
    };
    if bare != value && is_valid_as_written {
        // The value is not quoted, because it may be a token.
        return Err(Error::invalid(
            setting.name,
            "quotes or a trailing comment make the value ambiguous; write the value alone. \
             Releases before 0.3 took them as part of it, so if this line has been in use, first \
             rename what it named, or pass the old value outside the file",
        ));
    }
    Ok(bare)
}

fn starts_comment(text: &str) -> bool {
    COMMENT_MARKERS.iter().any(|marker| text.starts_with(marker))
}

/// A marker inside a word, as in `jobs#1` or `http://`, starts no comment.
fn without_comment(value: &str) -> &str {
    let is_comment = |&at: &usize| {
        let (before, rest) = value.split_at(at);
        (starts_comment(rest) && before.ends_with(char::is_whitespace))
            || (rest.starts_with('#') && before.is_empty())
            || rest.strip_prefix('#').is_some_and(|text| text.starts_with(char::is_whitespace))
    };
    let end = value.char_indices().map(|(at, _)| at).find(is_comment);
    value[..end.unwrap_or(value.len())].trim_end()
}

fn unquoted(value: &str) -> &str {
    value.strip_prefix(QUOTES).and_then(|rest| rest.strip_suffix(QUOTES)).unwrap_or(value)
}
