//! Understands a Debezium connector's configuration. [`mod@file`] and [`options`] read it, for both connector mode and
//! `bridge --debezium`. [`router`] maps rows in connector mode.

pub(crate) mod comparison;
mod converter;
pub(crate) mod dry_run;
mod expand;
mod file;
pub(crate) mod handover;
pub(crate) mod options;
pub(crate) mod prerequisites;
mod router;
pub(crate) mod router_options;
mod sample;
mod source;
mod table_lists;
#[cfg(test)]
mod tests;
mod topic_groups;
mod value;

pub(crate) use converter::Converter;
pub(crate) use source::Source;

/// Why a connector cannot be used. The text never quotes a line of the file, which contains the database password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub(crate) String);

/// Returns the error for an `option` that breaks `rule`.
pub(crate) fn refuse(option: &str, rule: impl std::fmt::Display) -> Refusal {
    Refusal(format!("`{option}` {rule}"))
}
