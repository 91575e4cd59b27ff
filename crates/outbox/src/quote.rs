//! Quotes text for SQL scripts and for shell commands.

/// Quotes `text` as a dollar-quoted SQL literal, with a tag that `text` does not contain.
pub(crate) fn quoted(text: &str) -> String {
    let mut tag = "$brew".to_owned();
    while text.contains(&tag) {
        tag.push('_');
    }
    format!("{tag}${text}{tag}$")
}

/// Quotes `word` for a POSIX shell, if it needs quotes.
#[must_use]
pub fn shell_word(word: &str) -> String {
    match word {
        _ if word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) => word.to_owned(),
        _ if !word.contains(['"', '$', '`', '\\', '!']) => format!("\"{word}\""),
        _ => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
