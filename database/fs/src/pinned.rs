//! A snapshot of a volume, pinned by its writer process and read from the storage nodes.
//!
//! A page that no node serves is read through the writer, which retries and reports the cause.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_core::consistency::ReadPoint;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PageId, Ticket};
use quorate_core::lsn::Lsn;
use quorate_runtime::tls::Access;
use quorate_volume::client::{Client, ClientError, Outcome};
use quorate_volume::volume::VolumeError;
use quorate_volume::volume::snapshot_reader::{PinnedPoint, SnapshotReader};
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::client::ClientRefusal;

use crate::layout::SUPERBLOCK;
use crate::overlay::Snapshot;
use crate::pages;

/// The maximum number of read connections to the writer. A server that replays WAL requests many
/// uncached pages, one at a time.
const CLIENTS_MAX: usize = 16;

/// The maximum number of reads in flight per connection. The writer has other clients to serve.
const READS_MAX: usize = 128;

/// How often the pin is renewed. The writer drops it after ten seconds.
const RENEW: Duration = Duration::from_millis(500);

/// A pinned snapshot of a volume. The writer process retains it until this value is dropped or the
/// volume advances too far.
#[derive(Debug)]
pub struct Pinned {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    epoch: VolumeEpoch,
    point: Lsn,
    /// The most recently observed VDL.
    vdl: AtomicU64,
    pages: u64,
    writer: std::net::SocketAddr,
    access: Access,
    patience: Duration,
    /// Set once the writer has named the nodes. `None` if this process cannot connect to nodes.
    nodes: OnceLock<Option<SnapshotReader>>,
    /// The connection for strict reads.
    confirming: Mutex<Option<Client>>,
    state: Mutex<State>,
    returned: Condvar,
}

#[derive(Debug, Default)]
struct State {
    idle: Vec<Client>,
    /// The number of connections, including those being established.
    count: usize,
    /// Why the snapshot can no longer be read.
    lost: Option<String>,
}

impl Pinned {
    /// Pins the current state of the volume, including everything that the writer behind `client`
    /// has written so far. `patience` is the timeout for each request.
    ///
    /// # Errors
    /// Returns [`ClientError`] if the writer refuses or does not respond.
    pub fn new(
        mut client: Client,
        access: &Access,
        patience: Duration,
    ) -> Result<Self, ClientError> {
        let tail = client.status()?.tail;
        client.read_now(SUPERBLOCK, Consistency::AtLeast(tail))?;
        let (epoch, point) = client.pin_now()?;
        Ok(Self::keep(client, epoch, point.lsn(), access, patience))
    }

    /// Pins the volume at the consistency point `point`. See [`Pinned::new`].
    ///
    /// # Errors
    /// Returns [`ClientError`] if the writer refuses or does not respond.
    pub fn at(
        mut client: Client,
        point: Lsn,
        access: &Access,
        patience: Duration,
    ) -> Result<Self, ClientError> {
        let epoch = client.pin_at(point)?;
        Ok(Self::keep(client, epoch, point, access, patience))
    }

    /// Pins the volume at the last consistency point at or below `target`. See [`Pinned::new`].
    ///
    /// # Errors
    /// Returns [`ClientError`] if the writer refuses or does not respond.
    pub fn near(
        mut client: Client,
        target: Lsn,
        access: &Access,
        patience: Duration,
    ) -> Result<Self, ClientError> {
        let (epoch, point) = match client.pin_at(target) {
            Err(ClientError::Refused(ClientRefusal::NoPoint { nearest })) => {
                (client.pin_at(nearest)?, nearest)
            }
            epoch => (epoch?, target),
        };
        Ok(Self::keep(client, epoch, point, access, patience))
    }

    /// Starts renewing the pin that `client` holds.
    fn keep(
        client: Client,
        epoch: VolumeEpoch,
        point: Lsn,
        access: &Access,
        patience: Duration,
    ) -> Self {
        let shared = Arc::new(Shared {
            epoch,
            point,
            vdl: AtomicU64::new(point.get()),
            pages: pages::count(&client.welcome().geometry),
            writer: client.address(),
            access: access.clone(),
            patience,
            nodes: OnceLock::new(),
            confirming: Mutex::default(),
            state: Mutex::default(),
            returned: Condvar::new(),
        });
        let renewed = Arc::downgrade(&shared);
        thread::spawn(move || renew(&renewed, client));
        Self { shared }
    }

    /// Returns the consistency point.
    #[must_use]
    pub fn point(&self) -> Lsn {
        self.shared.point
    }

    /// Returns the volume's page count, as the writer reported it on connection.
    #[must_use]
    pub fn pages(&self) -> u64 {
        self.shared.pages
    }

    /// Returns the epoch of the writer that holds the pin. The pin ends with that epoch.
    #[must_use]
    pub fn epoch(&self) -> VolumeEpoch {
        self.shared.epoch
    }

    /// Returns how many LSNs the volume has advanced since the snapshot.
    #[must_use]
    pub fn age(&self) -> u64 {
        self.shared.vdl.load(Ordering::Relaxed).saturating_sub(self.shared.point.get())
    }

    /// Returns whether a read quorum confirms that the pin's writer had no successor when this was
    /// called.
    #[must_use]
    pub fn confirm(&self) -> bool {
        let Shared { writer, access, patience, confirming, .. } = &*self.shared;
        let confirm = || -> Result<VolumeEpoch, ClientError> {
            let idle = confirming.lock().take();
            let mut client =
                idle.map_or_else(|| Client::connect(*writer, access, *patience), Ok)?;
            client.read_now(SUPERBLOCK, Consistency::Strict)?;
            // A later writer may have the same address.
            let epoch = client.status()?.epoch;
            *confirming.lock() = Some(client);
            Ok(epoch)
        };
        confirm().is_ok_and(|epoch| epoch == self.epoch())
    }

    /// Marks the snapshot as lost. Used when the caller has learned of a newer writer.
    pub fn lose(&self, why: &str) {
        self.shared.lose(why);
    }

    /// Returns why the snapshot can no longer be read, if it is lost.
    #[must_use]
    pub fn lost(&self) -> Option<String> {
        self.shared.state().lost.clone()
    }
}

/// Renews the pin by polling the writer's status, until the snapshot is dropped or lost.
fn renew(shared: &Weak<Shared>, mut client: Client) {
    let geometry = client.welcome().geometry;
    loop {
        // In this order, the status shows that the members are those of the pin's epoch.
        let answers = client.members().and_then(|members| Ok((members, client.status()?)));
        let Some(shared) = shared.upgrade() else { return };
        match answers {
            Ok((members, status)) if status.epoch == shared.epoch => {
                shared.vdl.store(status.vdl.lsn().get(), Ordering::Relaxed);
                let start = || {
                    let point = ReadPoint::earlier(status.vdl, shared.point)?;
                    let pin = PinnedPoint { epoch: shared.epoch, point, geometry };
                    SnapshotReader::start(&shared.access, pin, &members)
                        .inspect_err(|error| tracing::warn!(%error, "reading through the writer"))
                        .ok()
                };
                if let Some(nodes) = shared.nodes.get_or_init(start) {
                    nodes.relocate(members);
                }
            }
            Ok(_) => return shared.lose("the volume was backtracked to another point in its log"),
            Err(error) => return shared.lose(error),
        }
        drop(shared);
        thread::sleep(RENEW);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn lose(&self, why: impl ToString) {
        self.state().lost.get_or_insert_with(|| why.to_string());
        self.returned.notify_all();
    }

    /// Takes a connection from the pool, or opens a new one.
    fn take(&self) -> Result<Client, ClientError> {
        let mut state = self.state();
        loop {
            if state.lost.is_some() {
                // Connections that other threads hold may never be returned.
                return Err(ClientError::Unexpected);
            }
            if let Some(client) = state.idle.pop() {
                return Ok(client);
            }
            if state.count < CLIENTS_MAX {
                state.count = state.count.saturating_add(1);
                break;
            }
            self.returned.wait(&mut state);
        }
        drop(state);
        Client::connect(self.writer, &self.access, self.patience)
    }

    /// Reads pages over one connection, [`READS_MAX`] at once.
    fn read(&self, client: &mut Client, pages: &[PageId]) -> Result<Vec<Vec<u8>>, ClientError> {
        let mut asked = HashMap::new();
        let mut left = pages.iter().enumerate();
        let mut read = vec![Vec::new(); pages.len()];
        loop {
            // Refill in batches: one request per response would wake three processes per page.
            if asked.len() <= READS_MAX / 2 {
                for (index, page) in left.by_ref().take(READS_MAX - asked.len()) {
                    asked.insert(client.queue_read(*page, Consistency::At(self.point))?, index);
                }
            }
            if asked.is_empty() {
                return Ok(read);
            }
            let (ticket, outcome): (Ticket, Outcome) = client.receive()?;
            let place = asked.remove(&ticket).and_then(|index| read.get_mut(index));
            match (place, outcome) {
                (Some(place), Outcome::Page(version)) => *place = version.bytes,
                (_, Outcome::Refused(refusal)) => return Err(refusal.into()),
                _ => return Err(ClientError::Unexpected),
            }
        }
    }
}

impl Snapshot for Pinned {
    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        if self.lost().is_some() {
            return Err(VolumeError::Closed);
        }
        let Some(Some(nodes)) = self.shared.nodes.get() else {
            return self.read_from_writer(pages);
        };
        let read = nodes.read(pages, self.shared.patience);
        let missing = pages.iter().zip(&read).filter(|(_, bytes)| bytes.is_none());
        let missing: Vec<PageId> = missing.map(|(page, _)| *page).collect();
        let mut others = self.read_from_writer(&missing)?.into_iter();
        Ok(read.into_iter().filter_map(|bytes| bytes.or_else(|| others.next())).collect())
    }
}

impl Pinned {
    fn read_from_writer(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        if pages.is_empty() {
            return Ok(Vec::new());
        }
        let read = || -> Result<Vec<Vec<u8>>, ClientError> {
            let mut client = self.shared.take()?;
            let read = self.shared.read(&mut client, pages)?;
            self.shared.state().idle.push(client);
            self.shared.returned.notify_one();
            Ok(read)
        };
        read().map_err(|error| {
            if let ClientError::Refused(ClientRefusal::Damaged { page }) = error {
                // Other pages remain readable. The connection has unread answers, so it is closed.
                let mut state = self.shared.state();
                state.count = state.count.saturating_sub(1);
                self.shared.returned.notify_one();
                return VolumeError::Damaged { page };
            }
            self.shared.lose(error);
            VolumeError::Closed
        })
    }
}
