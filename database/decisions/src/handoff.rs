//! Decides which server gets a client of an endpoint, and when the client is disconnected.
//!
//! A server owns the client from the moment at which it has sent its acceptance. It may be frozen
//! just before that. So the endpoint withdraws an offer by making the acceptance fail, and only
//! then looks for it.

use super::{DatabaseBug, Seeded};

/// What the endpoint finds on its connection to the server.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Answer {
    /// Nothing yet.
    Pending,
    /// Nothing, and the server has had its time.
    Late,
    /// The server's acceptance.
    Accepted,
    /// The connection has ended without that.
    Closed,
}

/// What the endpoint does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Action {
    /// Look again.
    Wait,
    /// Shut down the reading side of the connection, and look again.
    Withdraw,
    /// The server will never have the client, which may be offered to another one.
    Retry,
    /// Leave the client to the server.
    Serve,
    /// Shut down the client's socket.
    Disconnect,
}

/// Returns whether the primary of `epoch` is known to be fenced, if the `latest` one is known. It
/// gets no client, and its clients are disconnected.
#[must_use]
pub const fn is_fenced(epoch: u64, latest: u64) -> bool {
    epoch < latest
}

/// One offer of a client to a server.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Handoff {
    is_withdrawn: bool,
}

impl Handoff {
    /// Takes the server's `answer`. `is_superseded` was found after that answer was read.
    pub fn step(&mut self, bug: Seeded, answer: Answer, is_superseded: bool) -> Action {
        let has = |seeded| bug == Some(seeded);
        match answer {
            Answer::Accepted if self.is_withdrawn && has(DatabaseBug::LateAcceptanceIgnored) => {
                Action::Retry
            }
            Answer::Accepted if !is_superseded || has(DatabaseBug::FencedAcceptanceServed) => {
                Action::Serve
            }
            // The server may have read from the client, or written to it.
            Answer::Accepted if has(DatabaseBug::AcceptedClientMoved) => Action::Retry,
            Answer::Accepted => Action::Disconnect,
            Answer::Closed => Action::Retry,
            Answer::Pending if !is_superseded => Action::Wait,
            Answer::Pending | Answer::Late if has(DatabaseBug::RetryWithoutWithdrawal) => {
                Action::Retry
            }
            Answer::Pending | Answer::Late => {
                self.is_withdrawn = true;
                Action::Withdraw
            }
        }
    }
}
