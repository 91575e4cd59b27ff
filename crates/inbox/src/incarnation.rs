//! Detects that the inbox was restored.

use std::sync::LazyLock;

use database::with_incarnation;

/// A query whose result changes whenever the inbox may have lost rows.
pub static INCARNATION: LazyLock<String> =
    LazyLock::new(|| with_incarnation(include_str!("../sql/incarnation.sql")));
