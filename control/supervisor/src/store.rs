//! Reads and updates the cluster metadata over the network.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, mem, thread};

use backon::{BlockingRetryable, ExponentialBuilder};
use parking_lot::Mutex;
use quorate_api::client::Client;
use quorate_api::route::{Call, Route};
use quorate_api::{ApiError, ErrorCode};
use quorate_plane::SOUND;
use quorate_plane::founding::Founding;
use quorate_plane::register::{Acceptor, Ballot, Entry, Next, Proposer, Request, Voter, Voters};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::random;
use quorate_runtime::state_file;
use quorate_spec::migration;

use crate::disks::Disks;
use crate::identity::is_foreign;
use crate::metadata::Metadata;

/// The file with the newest metadata that this machine knows to be chosen. It lets a machine start
/// its processes without a quorum. A cluster of one machine has no other copy.
const FILE: &str = "metadata.json";

/// How long a voter may take to respond.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// For how long an update is attempted.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first pause between attempts is at random up to twice this, so that one proposer wins.
const PAUSE: Duration = Duration::from_millis(40);

/// It doubles up to this, because an attempt on a busy machine outlasts a short pause.
const PAUSE_MAX: Duration = Duration::from_millis(640);

/// An update of the metadata. An attempt that seems to fail may take effect, so `change` must have
/// no further effect when it is applied again.
pub(crate) struct Update<'a> {
    pub(crate) change: &'a dyn Fn(&mut Metadata),
    /// The metadata of a new cluster.
    pub(crate) initial: Option<Metadata>,
    /// The disks that an operator has declared lost.
    pub(crate) lost: Voters,
}

#[derive(Debug)]
pub(crate) struct Store {
    disks: Arc<Disks>,
    peers: Vec<Arc<Client>>,
    chosen: Mutex<Option<Arc<Entry<Metadata>>>>,
    /// The founding of the disks at the start. It stands in for that of a missing file.
    founding_of_disks: Option<Founding>,
    /// Whether the file is out of date. Held while it is written.
    is_unsaved: Mutex<bool>,
    /// The highest round that has been seen. Held during an update.
    round: Mutex<u64>,
}

impl Store {
    /// Returns the entry that was last saved in `directory`.
    pub(crate) fn read(directory: &Path) -> io::Result<Option<Entry<Metadata>>> {
        state_file::load_versioned(&directory.join(FILE))
    }

    pub(crate) fn open(
        directory: &Path,
        disks: Arc<Disks>,
        peers: Vec<Arc<Client>>,
    ) -> io::Result<Self> {
        let chosen = match Self::read(directory) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "fetching the cluster metadata from the other machines");
                None
            }
            other => other?,
        };
        // A local cluster that grows has yet to found the register.
        let chosen = Mutex::new(chosen.filter(Entry::is_replicated).map(Arc::new));
        let founding_of_disks = disks.foundings().into_values().next();
        Ok(Self {
            disks,
            peers,
            chosen,
            founding_of_disks,
            is_unsaved: Mutex::new(false),
            round: Mutex::new(0),
        })
    }

    /// Returns a store without voters, which only [`Self::replace`] changes.
    pub(crate) fn unreplicated(metadata: Metadata, disks: Arc<Disks>) -> Self {
        Self {
            disks,
            peers: Vec::new(),
            chosen: Mutex::new(Some(Arc::new(Entry::unreplicated(metadata)))),
            founding_of_disks: None,
            is_unsaved: Mutex::new(false),
            round: Mutex::new(0),
        }
    }

    pub(crate) fn replace(&self, metadata: Metadata) {
        let mut is_unsaved = self.is_unsaved.lock();
        self.choose(&Entry::unreplicated(metadata), &mut is_unsaved);
        // Operations must work on a full disk, and no other machine corrects an outdated phase.
        if *is_unsaved && let Ok(root) = self.disks.root() {
            let _ = fs::remove_file(root.join(FILE));
        }
    }

    fn choose(&self, entry: &Entry<Metadata>, is_unsaved: &mut bool) {
        *self.chosen.lock() = Some(Arc::new(entry.clone()));
        let saved = self.disks.root().and_then(|root| {
            let saved = state_file::store_versioned(&root.join(FILE), entry);
            migration::forget_journal(root);
            saved
        });
        if let (false, Err(error)) = (mem::replace(is_unsaved, saved.is_err()), saved) {
            tracing::warn!(%error, "cannot save the cluster metadata");
        }
    }

    /// Returns the newest entry that this machine knows to be chosen.
    pub(crate) fn chosen(&self) -> Option<Arc<Entry<Metadata>>> {
        self.chosen.lock().clone()
    }

    /// Returns the founding to which this machine's data belongs, unless it has none.
    pub(crate) fn founding(&self) -> Option<Founding> {
        self.chosen().map(|entry| entry.value.founding()).or_else(|| self.founding_of_disks.clone())
    }

    fn is_foreign(&self, entry: &Entry<Metadata>) -> bool {
        is_foreign(self.founding().as_ref(), Some(&entry.value.founding()))
    }

    /// Records that `entry` is chosen, unless a later one is known or it is another cluster's.
    pub(crate) fn learn(&self, entry: Entry<Metadata>) {
        let mut is_unsaved = self.is_unsaved.lock();
        if self.chosen().is_some_and(|known| known.version >= entry.version)
            || self.is_foreign(&entry)
        {
            return;
        }
        self.choose(&entry, &mut is_unsaved);
        // This brings a voter up to date that missed the update.
        self.disks.vote(&Request::Accept(entry));
    }

    /// Makes `update` durable on a quorum, and returns the resulting metadata.
    pub(crate) fn update(&self, update: &Update<'_>) -> Result<Metadata, ApiError> {
        let (clock, mut round) = (Clock::start(), self.round.lock());
        let attempt = || {
            // Another machine may have made several updates during the pause.
            *round = self.chosen().map_or(0, |entry| entry.version.ballot.round).max(*round) + 1;
            let proposer = random().map_err(|error| ErrorCode::Failed.error(error))?;
            self.attempt(Ballot { round: *round, proposer }, update).map_err(|highest| {
                *round = highest.round;
                ErrorCode::Unavailable.error(
                    "cannot update the cluster metadata: fewer than four of the six storage \
                     nodes' disks can store it. Hint: `quorate status` shows which are down or \
                     full. Only if they are permanently lost, run `quorate repair --lost`",
                )
            })
        };
        let pauses = ExponentialBuilder::new().with_min_delay(PAUSE).with_max_delay(PAUSE_MAX);
        let pauses = pauses.with_jitter().without_max_times();
        let is_timely = |_: &_| clock.now() <= Timestamp::new(UPDATE_TIMEOUT);
        let entry = attempt.retry(pauses).when(is_timely).call()?;
        let metadata = entry.value.clone();
        self.learn(entry);
        Ok(metadata)
    }

    /// Returns the chosen entry, or else the highest ballot that was seen.
    fn attempt(&self, ballot: Ballot, update: &Update<'_>) -> Result<Entry<Metadata>, Ballot> {
        let mut proposer = Proposer::new(SOUND, ballot);
        (proposer.initial, proposer.lost) = (update.initial.clone(), update.lost.clone());
        let mut replies = self.broadcast(Request::Prepare(ballot));
        while let Ok((voter, reply)) = replies.recv_timeout(VOTE_TIMEOUT) {
            if reply.accepted.as_ref().is_some_and(|entry| self.is_foreign(entry)) {
                continue;
            }
            match proposer.receive(voter, reply, update.change) {
                Next::Wait => {}
                Next::Send(request) => replies = self.broadcast(request),
                Next::Chosen(entry) => return Ok(entry),
                Next::Preempted(higher) => return Err(higher),
            }
        }
        Err(ballot)
    }

    fn broadcast(&self, request: Request<Metadata>) -> mpsc::Receiver<(Voter, Acceptor<Metadata>)> {
        let (sender, replies) = mpsc::channel();
        let call = Arc::new(Call::with(&request));
        for peer in &self.peers {
            let (peer, call, sender) = (Arc::clone(peer), Arc::clone(&call), sender.clone());
            // Without a thread, this voter does not reply.
            let _ = thread::Builder::new().spawn(move || {
                let votes: Vec<_> =
                    peer.call(Route::PeerVote, &call, VOTE_TIMEOUT).unwrap_or_default();
                votes.into_iter().all(|vote| sender.send(vote).is_ok())
            });
        }
        let disks = Arc::clone(&self.disks);
        let vote = move || disks.vote(&request).into_iter().all(|vote| sender.send(vote).is_ok());
        let _ = thread::Builder::new().spawn(vote);
        replies
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeMap;
    use std::fs;

    use quorate_plane::disk_history::{DiskHistory, Mark};
    use quorate_plane::register::Value;
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::disks::Disk;

    /// Reads `text` as a file, checks that it is written back the same, and returns its contents.
    fn round_trip<T: DeserializeOwned + Serialize>(name: &str, text: &str) -> io::Result<T> {
        let temporary = tempfile::tempdir()?;
        let path = temporary.path().join(name);
        fs::write(&path, text)?;
        let contents = state_file::load_versioned::<T>(&path)
            .and_then(|it| state_file::store_versioned(&path, &it).map(|()| it.unwrap()));
        let written = fs::read_to_string(&path)?;
        let json = |text: &str| text.parse::<serde_json::Value>().ok();
        assert_eq!(json(&written), json(text));
        contents
    }

    #[test]
    fn the_golden_files_are_read_whole() {
        let text = include_str!("../golden/1/metadata.json");
        let Entry::<Metadata> { value, .. } = round_trip("metadata", text).unwrap();
        assert_eq!((value.voters().len(), value.replicas.len()), (6, 1));
        round_trip::<Disk>("vote", include_str!("../golden/1/vote.json")).unwrap();
        round_trip::<DiskHistory>("runs", include_str!("../golden/1/runs.json")).unwrap();
        let witnessed = include_str!("../golden/1/witnessed.json");
        round_trip::<BTreeMap<u64, Mark>>("witnessed", witnessed).unwrap();
        let fields = include_str!("../golden/1/history.txt").trim_end();
        let with_history = text.replace("\"is_stopped\"", &format!("{fields},\"is_stopped\""));
        let entry = round_trip::<Entry<Metadata>>("history", &with_history).unwrap();
        let roster = entry.value.roster().unwrap();
        assert_eq!((roster.generation(), roster.copies().len()), (3, 2));
        let extended = text.replace("\"is_stopped\"", "\"of_a_later_version\":[1],\"is_stopped\"");
        round_trip::<Entry<Metadata>>("extended", &extended).unwrap();
        let later =
            round_trip::<Entry<Metadata>>("later", &text.replace("\"format\":1", "\"format\":2"));
        assert_eq!(later.unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
