//! Follows the messages of a connection, to know whether it waits for a response. tokio-postgres does not expose that.
//!
//! Postgres answers the start-up message, each Query and each Sync with one ReadyForQuery. `COPY FROM STDIN` is an
//! exception, which Brew does not use. See <https://www.postgresql.org/docs/current/protocol-flow.html>.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const QUERY: u8 = b'Q';
const SYNC: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
/// A message starts with its type and its length. The length includes its own four bytes.
const HEADER_BYTES: usize = 5;

/// Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Traffic(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sent: Messages,
    received: Messages,
    unanswered: usize,
    /// False while the client leaves a response unread, which is not the server's fault.
    is_reading: bool,
    progress: u64,
}

impl Traffic {
    /// Must be called before the first byte of each connection attempt.
    pub(super) fn restart(&self) {
        // The start-up message has no type byte. The server answers it like a Sync message.
        let sent = Messages { header: vec![SYNC], unread_body: 0 };
        *self.state() = State { sent, ..State::default() };
    }

    pub(super) fn record_sent(&self, bytes: &[u8]) {
        let mut state = self.state();
        // A slow upload counts as progress. If a new request counted too, a busy client would miss the silence.
        state.progress += u64::from(state.sent.unread_body > 0);
        state.unanswered += state.sent.count(bytes, &[QUERY, SYNC]);
    }

    /// `bytes` is empty if the client has tried to read, and nothing had arrived.
    pub(super) fn record_received(&self, bytes: &[u8]) {
        let mut state = self.state();
        let answered = state.received.count(bytes, &[READY_FOR_QUERY]);
        state.unanswered = state.unanswered.saturating_sub(answered);
        state.is_reading = bytes.is_empty();
        state.progress += bytes.len() as u64;
    }

    /// Returns `None` unless the client waits for the server. The number changes with any progress.
    pub(super) fn current_wait(&self) -> Option<u64> {
        let state = self.state();
        let is_incomplete = |messages: &Messages| messages.unread_body > 0 || !messages.header.is_empty();
        let has_request =
            state.unanswered > 0 || is_incomplete(&state.sent) || is_incomplete(&state.received);
        (has_request && state.is_reading).then_some(state.progress)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The position within the current message of one direction.
#[derive(Default)]
struct Messages {
    header: Vec<u8>,
    unread_body: usize,
}

impl Messages {
    /// Advances over `bytes`, and counts the headers that have one of `types`.
    fn count(&mut self, mut bytes: &[u8], types: &[u8]) -> usize {
        let mut count = 0;
        while !bytes.is_empty() {
            let body_end = self.unread_body.min(bytes.len());
            let header_end = bytes.len().min(body_end + HEADER_BYTES - self.header.len());
            self.unread_body -= body_end;
            self.header.extend_from_slice(&bytes[body_end..header_end]);
            bytes = &bytes[header_end..];

            if let Ok([message_type, length @ ..]) = <[u8; HEADER_BYTES]>::try_from(self.header.as_slice()) {
                count += usize::from(types.contains(&message_type));
                self.unread_body = (u32::from_be_bytes(length) as usize).saturating_sub(length.len());
                self.header.clear();
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipelined_requests_wait_until_the_last_byte_however_they_are_split() {
        let requests = b"\0\0\0\x06SQ\
                         Q\0\0\0\x06SS\
                         S\0\0\0\x04";
        let responses = b"D\0\0\0\x06ZZZ\0\0\0\x05I".repeat(3);
        for size in 1..responses.len() {
            let traffic = Traffic::default();
            traffic.restart();
            requests.chunks(size).for_each(|chunk| traffic.record_sent(chunk));

            for chunk in responses.chunks(size) {
                traffic.record_received(&[]);
                assert!(traffic.current_wait().is_some(), "chunks of {size}");
                traffic.record_received(chunk);
                assert_eq!(traffic.current_wait(), None, "the client has not tried to read on");
            }
            traffic.record_received(&[]);
            assert_eq!(traffic.current_wait(), None, "chunks of {size}");
        }
    }
}
