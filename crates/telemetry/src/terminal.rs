//! Keeps text from a database or Kafka from controlling a terminal.

/// Escapes every control character but tabs and line ends. The escapes are JSON's, so JSON keeps its meaning.
#[must_use]
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.replace("\r\n", "\n").chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tabs_and_line_ends_stay_unescaped() {
        assert_eq!(escape_controls("é\u{1b}[2J\u{9b}\r\t\r\n"), "é\\u001b[2J\\u009b\\u000d\t\n");
    }
}
