//! Stops one customer from using up a limit that all callers share.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::Caller;

/// Lets each customer use at most half of a limit, such as the number of requests in progress. Operators are exempt,
/// because an operator's token may belong to a front end that serves all customers.
#[derive(Clone)]
pub struct Quota {
    per_customer: usize,
    /// The number of shares that each customer holds. A customer without shares has no entry.
    held: Arc<Mutex<HashMap<String, usize>>>,
}

/// One unit of a [`Quota`], which is returned when this is dropped.
pub struct Share {
    quota: Quota,
    customer: Option<String>,
}

impl Quota {
    /// Creates the quota for a shared `limit`. It does not enforce that limit itself.
    #[must_use]
    pub fn within(limit: usize) -> Self {
        Self { per_customer: (limit / 2).max(1), held: Arc::default() }
    }

    /// Takes a share for `caller`. Returns `None` if that customer already holds the most that is allowed.
    #[must_use]
    pub fn take(&self, caller: &Caller) -> Option<Share> {
        let customer = (!caller.is_operator).then(|| caller.subject.clone());
        if let Some(customer) = &customer {
            let mut held = self.held();
            let count = held.entry(customer.clone()).or_default();
            *count = Some(*count + 1).filter(|count| *count <= self.per_customer)?;
        }
        Some(Share { quota: self.clone(), customer })
    }

    fn held(&self) -> MutexGuard<'_, HashMap<String, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let (Some(customer), mut held) = (self.customer.take(), self.quota.held()) else { return };
        if let Some(count @ 2..) = held.remove(&customer) {
            held.insert(customer, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn customer_gets_half_of_the_limit_and_other_callers_are_unaffected() {
        let customer = |name: &str| Caller { subject: name.to_owned(), is_operator: false };
        let quota = Quota::within(4);
        let take_three = |caller: Caller| [(); 3].map(|()| quota.take(&caller));
        let shares = [customer("greedy"), customer("other"), Caller::operator("greedy")].map(take_three);
        assert_eq!(shares.each_ref().map(|taken| taken.iter().flatten().count()), [2, 2, 3]);
        drop(shares);
        assert!(quota.held().is_empty());
    }
}
