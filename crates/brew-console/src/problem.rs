//! The error type for one failed request or one failed panel. A panel is a section of a page that loads its own data.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use operations::timed::{self, ReadError};
use serde::Serialize;
use tonic::Code;

/// Why a request failed.
#[derive(Debug, Clone, Serialize, thiserror::Error, utoipa::ToSchema)]
#[error("{error}")]
pub(crate) struct Problem {
    #[serde(skip)]
    status: StatusCode,
    error: String,
}

pub(crate) type Result<T> = std::result::Result<T, Problem>;

impl Problem {
    pub(crate) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: error.into() }
    }

    pub(crate) fn invalid(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    pub(crate) fn not_found(error: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    pub(crate) fn busy() -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "the console is busy; try again")
    }

    pub(crate) fn unavailable(error: impl std::error::Error + 'static) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, telemetry::chain(&error))
    }
}

/// Runs `read`, which loads the data for one section of a page. Gives up after [`timed::TIMEOUT`], so that a server
/// that is down does not delay the rest of the page. `source` describes what is being read, for the error message.
pub(crate) async fn panel<T, E: Into<Problem>>(
    source: &str,
    read: impl Future<Output = std::result::Result<T, E>>,
) -> Result<T> {
    Ok(timed::read(source, async { read.await.map_err(Into::<Problem>::into) }).await?)
}

impl From<operations::Error> for Problem {
    fn from(error: operations::Error) -> Self {
        match error {
            operations::Error::Invalid(why) => Self::invalid(why),
            other => Self::unavailable(other),
        }
    }
}

macro_rules! unavailable_from {
    ($($error:ty),*) => {$(
        impl From<$error> for Problem {
            fn from(error: $error) -> Self {
                Self::unavailable(error)
            }
        }
    )*};
}
unavailable_from!(ReadError, askama::Error, messaging::Error, outbox::Error, tokio_postgres::Error);
#[cfg(feature = "lab")]
unavailable_from!(brew_outbox::Error);

impl From<auth::Denied> for Problem {
    fn from(denied: auth::Denied) -> Self {
        tonic::Status::from(denied).into()
    }
}

impl From<tonic::Status> for Problem {
    fn from(grpc: tonic::Status) -> Self {
        let status = match grpc.code() {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, grpc.message())
    }
}

/// Responds with a plain-text body, as axum does when it rejects a request. `middleware::render_errors` can therefore
/// convert both a `Problem` and axum's rejections to JSON or HTML.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, self.error).into_response()
    }
}
