//! The identity and permissions of a caller.

use tonic::{Code, Status};

/// Why a request is refused. No message contains a part of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The request has no token.
    #[error("a bearer token is required")]
    NoToken,
    /// The token fails a check.
    #[error("the token {0}")]
    BadToken(&'static str),
    /// A customer attempted an action that requires an operator.
    #[error("this needs the operator scope")]
    NotOperator,
    /// A customer has named another customer.
    #[error("customer: must be empty or the token's subject")]
    OtherCustomer,
    /// The token's key is unknown, and the key set cannot be loaded.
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
    /// An operator who has been authenticated in some other way.
    pub fn operator(subject: &str) -> Self {
        Self { subject: subject.to_owned(), is_operator: true }
    }

    /// The token's `sub` claim.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The name for the audit trail. `None` for a customer, and for any caller while authentication is off.
    pub fn operator_name(&self) -> Option<&str> {
        (self.is_operator && !self.subject.is_empty()).then_some(&self.subject)
    }

    /// Refuses a customer.
    pub fn require_operator(&self) -> Result<(), Denied> {
        self.is_operator.then_some(()).ok_or(Denied::NotOperator)
    }

    /// Whether the caller may read and change the orders of `customer`.
    pub fn acts_for(&self, customer: &str) -> bool {
        self.is_operator || self.subject == customer
    }

    /// Returns the customer that a request applies to. If a customer leaves `requested` empty, it is that customer.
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
