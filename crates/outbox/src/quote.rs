//! Quotes text for SQL scripts and for shell commands.

/// Quotes `text` as a dollar-quoted SQL literal, with a tag that `text` does not contain.
///
/// Unlike `escape_literal`, this keeps nested scripts readable. The functions of installed bridges contain the result,
/// so a change would make them all drift.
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
    // Quoting fails only on a NUL, which is allowed here.
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}
