//! Chooses the simulated fault for a request, either from its payment token or from a reproducible hash.

use sha2::{Digest, Sha256};

/// A simulated failure of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The request succeeds after a delay.
    Slow,
    /// The request hangs, and the operation is not performed.
    Hang,
    /// The operation is performed, but the response hangs.
    LoseReply,
    /// The response is HTTP 500, and the operation is not performed.
    FailBefore,
    /// The operation is performed, but the response is HTTP 500.
    FailAfter,
    TooManyRequests,
}

const RANDOM_FAULTS: [Fault; 6] =
    [Fault::Slow, Fault::Hang, Fault::LoseReply, Fault::FailBefore, Fault::FailAfter, Fault::TooManyRequests];

/// Chooses the fault for one attempt at a request. `attempt` starts at 1. Some payment tokens select a fault. Such a
/// fault affects only the first attempt with each idempotency key, so that a retry succeeds. All remaining attempts get
/// a fault with a probability of `percent` in 100. A hash of `key` and `attempt` decides whether a fault occurs, and
/// which one.
pub(crate) fn decide(token: &str, key: &str, attempt: i64, percent: u64) -> Fault {
    if attempt == 1 {
        let selected = match token {
            "tok_slow" => Fault::Slow,
            "tok_hang_once" => Fault::Hang,
            "tok_timeout_once" => Fault::LoseReply,
            "tok_500_before_once" => Fault::FailBefore,
            "tok_500_after_once" => Fault::FailAfter,
            "tok_429_once" => Fault::TooManyRequests,
            _ => Fault::None,
        };
        if selected != Fault::None {
            return selected;
        }
    }
    let hash = Sha256::digest(format!("{key}/{attempt}"));
    let (chance, kind) = (u64::from(hash[0]) * 256 + u64::from(hash[1]), usize::from(hash[2]));
    if chance % 100 < percent { RANDOM_FAULTS[kind % RANDOM_FAULTS.len()] } else { Fault::None }
}

/// Returns the delay that the payment token asks for, if any. For example, `tok_delay_300` delays every request for its
/// payment by 300 ms.
pub(crate) fn delay(token: &str) -> Option<std::time::Duration> {
    let ms: u16 = token.strip_prefix("tok_delay_")?.parse().ok()?;
    Some(std::time::Duration::from_millis(ms.into()))
}

/// Returns the reason for a simulated decline, if any. `tok_declined` declines the authorization, and so does an amount
/// whose last two digits are 66. `tok_capture_declined` declines the capture.
pub(crate) fn declined(operation: &str, token: &str, amount_minor: i64) -> Option<&'static str> {
    match (operation, token) {
        ("authorize", "tok_declined") => Some("card_declined"),
        ("capture", "tok_capture_declined") => Some("authorization_expired"),
        ("authorize", _) if amount_minor % 100 == 66 => Some("insufficient_funds"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_selected_by_the_payment_token_affects_only_the_first_attempt() {
        assert_eq!(decide("tok_timeout_once", "k", 1, 0), Fault::LoseReply);
        assert_eq!(decide("tok_timeout_once", "k", 2, 0), Fault::None);
        assert_eq!(decide("", "k", 1, 0), Fault::None);
    }

    #[test]
    fn random_faults_occur_at_the_configured_percentage_and_are_reproducible() {
        let hits = |percent| {
            (0..10_000).filter(|n| decide("", &format!("key-{n}"), 1, percent) != Fault::None).count()
        };
        assert_eq!(hits(0), 0);
        assert!((2_500..3_500).contains(&hits(30)));
        assert_eq!(hits(30), hits(30));
    }
}
