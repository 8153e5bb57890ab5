//! The writer's side of the [index](quorate_preload::index) by which servers read the mirror.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

use quorate_core::id::PageId;
use quorate_decisions::mirror::Entry;
use quorate_preload::index::{Layout, SPAN_BLOCKS, Seed, USAGE_BLOCKS};

use super::CHUNK_PAGES;
use super::medium::Medium;

const WORD: u64 = size_of::<u64>() as u64;

/// The rows for files that are smaller than a chunk.
const SPARE_ROWS: u64 = 1 << 16;

/// Returns the layout of the index of a mirror of up to so many `chunks`.
pub(super) const fn layout(device: u64, seed: Seed, chunks: usize) -> Layout {
    // One more slot may be in use while the space of another is freed.
    let positions = ((chunks + 1) * CHUNK_PAGES) as u64;
    Layout { device, seed, rows: 2 * positions / SPAN_BLOCKS + SPARE_ROWS, positions }
}

#[derive(Debug)]
pub(super) struct Publisher {
    layout: Layout,
    memory: Box<dyn Medium>,
    /// The file and the span of each row.
    spans: Vec<(u64, u64)>,
    rows: HashMap<(u64, u64), u64>,
}

impl Publisher {
    pub(super) fn new(layout: Layout, memory: Box<dyn Medium>) -> io::Result<Self> {
        let publisher = Self { layout, memory, spans: Vec::new(), rows: HashMap::new() };
        publisher.store(0, layout.header()).map(|()| publisher)
    }

    pub(super) fn share(&self) -> io::Result<OwnedFd> {
        self.memory.share(true)
    }

    /// Keeps servers from reading these `positions`.
    pub(super) fn revoke(&self, positions: Range<u64>) {
        let zeros = positions.clone().take_while(|at| *at < self.layout.positions).map(|_| 0);
        // Unlike a write, a hole needs no memory.
        let revoked = self
            .store(self.layout.tag(positions.start), zeros)
            .or_else(|_| self.memory.punch(self.layout.tag(0) * WORD..self.layout.words() * WORD));
        if let Err(error) = revoked {
            // The watchdog then stops the server, which would read outdated pages.
            tracing::error!(%error, "cannot change the mirror's index");
            std::process::abort();
        }
    }

    /// Drops all rows if there are too many for a mirror of so many `chunks`.
    pub(super) fn prune(&mut self, chunks: usize) {
        if self.spans.len() as u64 > 2 * chunks as u64 + SPARE_ROWS {
            // After a failure, they only take memory.
            let _ = self.clear_rows();
        }
    }

    /// Most rows are those of deleted files. The others are added again on demand.
    fn clear_rows(&mut self) -> io::Result<()> {
        self.memory.punch(self.layout.directory().start * WORD..self.layout.tag(0) * WORD)?;
        self.rows.clear();
        self.spans.clear();
        Ok(())
    }

    /// Lets servers read the blocks of `file` from `first` on, as far as they have `entries`. After
    /// a failure, they ask the writer.
    pub(super) fn publish(&mut self, file: u64, first: u64, entries: &[Option<Entry>]) {
        let Layout { seed, positions, .. } = self.layout;
        let present = (first..).zip(entries).filter_map(|(block, entry)| Some((block, (*entry)?)));
        let present = Vec::from_iter(present.filter(|(_, entry)| entry.position < positions));
        let is_run = |(block, entry): &(u64, Entry), (next, next_entry): &(u64, Entry)| {
            let is_adjacent = block + 1 == *next && entry.position + 1 == next_entry.position;
            is_adjacent && !next.is_multiple_of(SPAN_BLOCKS)
        };
        let _ = present.chunk_by(is_run).try_for_each(|run| {
            let Some((block, start)) = run.first() else { return Ok(()) };
            let tags = run.iter().map(|(block, entry)| seed.tag(file, *block, entry.hash));
            self.store(self.layout.tag(start.position), tags)?;
            let row = self.row(file, block / SPAN_BLOCKS)?;
            self.store(self.layout.hint(row, *block), run.iter().map(|(_, it)| it.position + 1))
        });
    }

    /// Returns the row of a span, and adds it if necessary.
    fn row(&mut self, file: u64, span: u64) -> io::Result<u64> {
        if let Some(row) = self.rows.get(&(file, span)) {
            return Ok(*row);
        }
        let (probes, key) = self.layout.probes(file, span);
        let empty = probes.clone().zip(self.load(probes.clone())?).find(|(_, entry)| *entry == 0);
        let address = match empty.filter(|_| (self.spans.len() as u64) < self.layout.rows) {
            Some((address, _)) => address,
            None => self.clear_rows().map(|()| probes.start)?,
        };
        let row = self.spans.len() as u64;
        self.store(address, [key | (row + 1)])?;
        self.spans.push((file, span));
        self.rows.insert((file, span), row);
        Ok(row)
    }

    /// Returns the files and the first blocks of the ranges that are marked, and clears the marks.
    pub(super) fn take_used(&self) -> Vec<(PageId, u64)> {
        let addresses = self.layout.usage(0)..self.layout.usage(self.spans.len() as u64);
        let mut used = Vec::new();
        let masks = self.load(addresses.clone()).unwrap_or_default();
        for ((file, span), mask) in self.spans.iter().zip(masks).filter(|(_, mask)| *mask != 0) {
            let bits = (0..SPAN_BLOCKS / USAGE_BLOCKS).filter(|bit| mask >> bit & 1 == 1);
            let block = |bit| span * SPAN_BLOCKS + bit * USAGE_BLOCKS;
            used.extend(bits.map(|bit| (PageId::new(*file), block(bit))));
        }
        if !used.is_empty() {
            let _ = self.store(addresses.start, addresses.map(|_| 0));
        }
        used
    }

    fn load(&self, addresses: Range<u64>) -> io::Result<Vec<u64>> {
        let mut words = Vec::from_iter(addresses.clone().map(|_| [0; size_of::<u64>()]));
        self.memory.read(addresses.start * WORD, words.as_flattened_mut())?;
        Ok(words.into_iter().map(u64::from_ne_bytes).collect())
    }

    fn store(&self, address: u64, words: impl IntoIterator<Item = u64>) -> io::Result<()> {
        let words = Vec::from_iter(words.into_iter().map(u64::to_ne_bytes));
        self.memory.write(address * WORD, words.as_flattened())
    }
}
