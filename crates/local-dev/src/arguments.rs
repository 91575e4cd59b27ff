//! The parsers of arguments that `brewctl dev` shares with other commands.

/// Parses an argument that is a topic's name, or becomes part of one.
pub fn topic_name(name: &str) -> Result<String, &'static str> {
    events::topic::is_name(name)
        .then(|| name.to_owned())
        .ok_or("use 1 to 249 letters, digits, dots, underscores and hyphens")
}
