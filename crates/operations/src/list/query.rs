//! The filters of a listing, and their validation.

use std::time::SystemTime;

use serde::Deserialize;
use utoipa::IntoParams;
use uuid::Uuid;

use crate::{Error, Result, timestamp};

/// The states that [`Query::state`] accepts.
pub const STATES: [&str; 6] = ["pending", "retrying", "blocked", "parked", "discarded", "published"];
/// The maximum value of [`Query::limit`].
pub const MAX_LIMIT: usize = 500;
const DEFAULT_LIMIT: usize = 50;

/// Selects events. An event must match every field that is not empty.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Query {
    /// The outbox's name. The default is all outboxes, or the first one if there are more than ten.
    pub outbox: String,
    /// `pending`, `retrying`, `blocked`, `parked`, `discarded` or `published`.
    pub state: String,
    /// The destination topic.
    pub topic: String,
    /// The event type, for example `order.created`.
    #[serde(rename = "type")]
    pub event_type: String,
    /// The aggregate id.
    pub aggregate: String,
    /// The earliest creation time: `2026-03-01T12:00:00Z`, or an age such as `2h`.
    pub since: String,
    /// Only events created before this time.
    pub until: String,
    /// The previous page's `next_cursor`.
    pub cursor: String,
    /// The maximum number of events, from 1 to 500. The default is 50.
    pub limit: Option<usize>,
    /// The events that have `state` at a consumer. They match it whatever their rows' state is.
    #[serde(skip)]
    pub in_state_at_consumer: Vec<Uuid>,
}

/// A [`Query`] whose values have been checked.
pub(super) struct Filter<'a> {
    pub(super) state: Option<&'a str>,
    pub(super) in_state_at_consumer: &'a [Uuid],
    pub(super) topic: Option<&'a str>,
    pub(super) event_type: Option<&'a str>,
    pub(super) aggregate: Option<&'a str>,
    pub(super) since: Option<SystemTime>,
    pub(super) until: Option<SystemTime>,
    pub(super) limit: usize,
}

impl<'a> Filter<'a> {
    pub(super) fn of(query: &'a Query) -> Result<Self> {
        let text = |field, value: &'a str| match value.contains('\0') {
            true => Err(invalid(field, "must not contain U+0000")),
            false => Ok(Some(value).filter(|value| !value.is_empty())),
        };
        let time = |field, value| {
            text(field, value)?.map(timestamp::parse).transpose().map_err(|why| invalid(field, why))
        };
        let filter = Self {
            state: text("state", &query.state)?,
            in_state_at_consumer: &query.in_state_at_consumer,
            topic: text("topic", &query.topic)?,
            event_type: text("type", &query.event_type)?,
            aggregate: text("aggregate", &query.aggregate)?,
            since: time("since", &query.since)?,
            until: time("until", &query.until)?,
            limit: query.limit.unwrap_or(DEFAULT_LIMIT),
        };
        if filter.state.is_some_and(|state| !STATES.contains(&state)) {
            Err(invalid("state", &format!("must be one of: {}", STATES.join(", "))))
        } else if !(1..=MAX_LIMIT).contains(&filter.limit) {
            Err(invalid("limit", &format!("must be from 1 to {MAX_LIMIT}")))
        } else if filter.since.zip(filter.until).is_some_and(|(since, until)| since >= until) {
            Err(invalid("since", "must be earlier than until"))
        } else {
            Ok(filter)
        }
    }
}

pub(super) fn invalid(field: &str, why: &str) -> Error {
    Error::Invalid(format!("{field}: {why}"))
}
