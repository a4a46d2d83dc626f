//! Suggestions in messages: for misspelt words, and of commands to run.

use std::sync::OnceLock;

use super::escape::escape;

/// Maximum word length to compare, in bytes. The limit is needed because computing the edit
/// distance takes quadratic time.
const WORD_MAX: usize = 256;

static CONNECTION_OPTIONS: OnceLock<Vec<String>> = OnceLock::new();

/// Sets the options, quoted for a shell, that [`command`] adds. Only Tenure's own programs call it,
/// once, with the options that they were started with.
pub fn set_connection_options(options: Vec<String>) {
    CONNECTION_OPTIONS.get_or_init(|| options);
}

/// Completes a suggested command, so that it reaches the same cluster when it is pasted. Call it
/// while composing a message: in finished text, a suggestion looks just like a user's data.
pub fn command(line: &str) -> String {
    if !line.starts_with("tenure ") || line.starts_with("tenure node") {
        return line.to_owned();
    }
    let is_given = |option: &&String| option.starts_with("--connect") && line.contains("--connect");
    let options = CONNECTION_OPTIONS.get().into_iter().flatten().filter(|option| !is_given(option));
    let options: String = options.map(|option| format!(" {option}")).collect();
    let (own, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    format!("{own}{options}{program}")
}

/// Case-insensitive Levenshtein distance.
fn distance(a: &str, b: &str) -> usize {
    strsim::levenshtein(&a.to_ascii_lowercase(), &b.to_ascii_lowercase())
}

/// Returns `; did you mean "word"?` if one of `words` is similar to `input`, or an empty string
/// otherwise.
pub fn did_you_mean<'a>(input: &str, words: impl IntoIterator<Item = &'a str>) -> String {
    nearest(input, words).map_or_else(String::new, |word| format!("; did you mean {word:?}?"))
}

/// Like [`did_you_mean`], for names that are arbitrary bytes. The suggestion is escaped.
pub fn did_you_mean_name(
    input: &[u8],
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> String {
    let names: Vec<String> = names.into_iter().map(|name| escape(name.as_ref())).collect();
    nearest(&escape(input), names.iter().map(String::as_str))
        .map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"))
}

/// Returns the word that is most similar to `input`, if any is similar. A one-letter word matches
/// only the same letter in the other case.
fn nearest<'a>(input: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let near = |word: &'a str| {
        let (short, long) = (word.len().min(input.len()), word.len().max(input.len()));
        let max_distance = (1 + short / 4).min(short.saturating_sub(1));
        if long > WORD_MAX || long - short > max_distance || word == input {
            return None;
        }
        Some((distance(input, word), word)).filter(|(distance, _)| *distance <= max_distance)
    };
    words.into_iter().filter_map(near).min().map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_words_are_suggested() {
        let words = ["vacuum", "compaction", "t"];
        assert_eq!(did_you_mean("vacuumm", words), "; did you mean \"vacuum\"?");
        assert_eq!(did_you_mean("Compction", words), "; did you mean \"compaction\"?");
        assert_eq!(did_you_mean("backup", words), "");
        assert_eq!(did_you_mean("backup", []), "");
        assert_eq!(did_you_mean("s", words), "");
        let long = "x".repeat(WORD_MAX);
        assert_eq!(did_you_mean(&format!("{long}y"), [long.as_str()]), "");
    }
}
