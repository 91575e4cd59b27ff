//! The identity and permissions of a caller.

use tonic::{Code, Status};

/// The reason why a request is refused. The error messages never contain any part of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no token.
    #[error("a bearer token is required")]
    NoToken,
    /// The token is invalid, for example because it has expired or has a wrong signature.
    #[error("the token {0}")]
    BadToken(&'static str),
    /// A customer attempted an action that requires an operator.
    #[error("this needs the operator scope")]
    NotOperator,
    /// A customer's request names a different customer than the token's subject.
    #[error("customer: must be empty or the token's subject")]
    OtherCustomer,
    /// The token's signing key is not in the cache, and the last attempt to load the issuer's keys failed.
    #[error("the signing keys cannot be loaded; try again")]
    KeysUnavailable,
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NoToken | Denied::BadToken(_) => Code::Unauthenticated,
            Denied::NotOperator | Denied::OtherCustomer => Code::PermissionDenied,
            Denied::KeysUnavailable => Code::Unavailable,
        };
        Self::new(code, denied.to_string())
    }
}

/// An authenticated customer or operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub(crate) subject: String,
    pub(crate) is_operator: bool,
}

impl Caller {
    /// Creates a caller with operator rights, for someone who was admitted without a JWT.
    pub fn operator(subject: &str) -> Self {
        Self { subject: subject.to_owned(), is_operator: true }
    }

    /// The token's `sub` claim.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// Returns the operator's name for the audit trail. Returns `None` if the caller is a customer or authentication is
    /// off.
    pub fn operator_name(&self) -> Option<&str> {
        (self.is_operator && !self.subject.is_empty()).then_some(&self.subject)
    }

    /// Returns [`Denied::NotOperator`] unless the caller is an operator.
    pub fn require_operator(&self) -> Result<(), Denied> {
        self.is_operator.then_some(()).ok_or(Denied::NotOperator)
    }

    /// Whether the caller may read and change the orders of `customer`.
    pub fn acts_for(&self, customer: &str) -> bool {
        self.is_operator || self.subject == customer
    }

    /// Decides which customer a request applies to. `requested` is the customer named in the request. An operator may
    /// name anyone. A customer may name only themselves. If a customer leaves `requested` empty, it defaults to the
    /// token's subject.
    pub fn customer(&self, requested: String) -> Result<String, Denied> {
        if self.acts_for(&requested) {
            Ok(requested)
        } else if requested.is_empty() {
            Ok(self.subject.clone())
        } else {
            Err(Denied::OtherCustomer)
        }
    }
}
