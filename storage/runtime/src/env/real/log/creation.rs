//! Creates and recycles log files. A file gets its final name only when it is complete.

use std::io;
use std::ops::Range;

use quorate_store::format::{self, Marker, SLOTS};

use super::blocks::Blocks;
use super::directory::{Directory, DirectoryFile};
use super::files::{INDEX_MAX, chunk, index, name};
use super::layout::Layout;

/// The name suffix of an incomplete file.
pub(super) const UNFINISHED: &str = ".new";

/// What a file holds before anything is appended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blank<'a> {
    /// The log header; empty for all files but the first.
    pub(super) header: &'a [u8],
    /// The log's salt.
    pub(super) salt: u64,
}

/// Creates file `index`, with the header of `blank`, zeros, and an empty durability marker in each
/// slot.
///
/// A crash leaves either the complete file or no file of that name. A file that is too short or has
/// no intact slot has therefore lost its end.
///
/// # Errors
/// Any I/O error, or [`io::ErrorKind::Interrupted`] if `is_over` returns true. The incomplete file
/// is removed if possible, to free its space on a full disk.
pub(super) fn prepare<D: Directory>(
    directory: &D,
    layout: &Layout,
    index: u32,
    blank: Blank<'_>,
    is_over: &dyn Fn() -> bool,
) -> io::Result<D::File> {
    if index > INDEX_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let name = name(index);
    let unfinished = format!("{name}{UNFINISHED}");
    let make = || {
        let file = directory.create(&unfinished)?;
        if !file.reserve(layout.file_bytes(index))? {
            extend(&file, layout.block, 0..layout.file_bytes(index), is_over)?;
        }
        if !blank.header.is_empty() {
            file.write_at(0, blank.header)?;
        }
        write_blank_slots(&file, layout, index, blank.salt)?;
        file.sync()?;
        Ok(file)
    };
    let file = make().inspect_err(|_: &io::Error| {
        let _ = directory.remove(&unfinished);
    })?;
    directory.rename(&unfinished, &name)?;
    directory.sync()?;
    Ok(file)
}

/// The pool of obsolete log files. Some are recycled, because overwriting is faster than writing
/// new space; the rest are removed.
#[derive(Debug)]
pub(super) struct FilePool<D: Directory> {
    pub(super) directory: D,
    pub(super) layout: Layout,
    pub(super) blank: Blank<'static>,
    /// The numbers of the files kept for recycling.
    spare: Vec<u32>,
}

/// A file that is ready to be used.
#[derive(Debug)]
pub(super) struct Ready<F> {
    pub(super) file: F,
    /// Whether it is a recycled file, whose space has already been written.
    pub(super) is_recycled: bool,
}

/// The number of files kept for recycling: the next one, and those that may be needed between two
/// checkpoints.
const SPARE_MAX: usize = 3;

impl<D: Directory> FilePool<D> {
    pub(super) const fn new(directory: D, layout: Layout, blank: Blank<'static>) -> Self {
        Self { directory, layout, blank, spare: Vec::new() }
    }

    /// Recycles or removes the files before number `first`, except file 0.
    ///
    /// # Errors
    /// Any I/O error.
    pub(super) fn trim(&mut self, first: u32) -> io::Result<()> {
        let names = self.directory.names()?;
        let mut known: Vec<u32> = names.iter().filter_map(|found| index(found)).collect();
        known.sort_unstable();
        let mut is_changed = false;
        for own in known.into_iter().filter(|own| (1..first).contains(own)) {
            if self.spare.contains(&own) {
                continue;
            }
            // Only files of the maximum size are interchangeable.
            let is_longest = self.layout.file_bytes(own) == self.layout.max;
            if is_longest && self.spare.len() < SPARE_MAX {
                self.spare.push(own);
            } else {
                self.directory.remove(&name(own))?;
                is_changed = true;
            }
        }
        if is_changed { self.directory.sync() } else { Ok(()) }
    }

    /// Removes the files that are kept for recycling. After a failure, a later trim finds them.
    pub(super) fn clear(&mut self) {
        self.spare.drain(..).for_each(|own| drop(self.directory.remove(&name(own))));
    }

    /// Creates file `index`, from a recycled file if there is one.
    ///
    /// # Errors
    /// As [`prepare`].
    pub(super) fn prepare(
        &mut self,
        index: u32,
        is_over: &dyn Fn() -> bool,
    ) -> io::Result<Ready<D::File>> {
        if self.layout.file_bytes(index) == self.layout.max
            && let Some(from) = self.spare.pop()
            && let Some(file) = self.recycle(from, index)?
        {
            return Ok(Ready { file, is_recycled: true });
        }
        let file = prepare(&self.directory, &self.layout, index, self.blank, is_over)?;
        Ok(Ready { file, is_recycled: false })
    }

    /// Recycles file `from` as file `to`. A crash leaves the old file, which is obsolete; an
    /// incomplete file, which the next start removes; or the new file. Its slots are blanked before
    /// it gets its name, and its stale frames are invalid at their new offsets.
    fn recycle(&self, from: u32, to: u32) -> io::Result<Option<D::File>> {
        let name = (name(from), name(to));
        let unfinished = format!("{}{UNFINISHED}", name.1);
        self.directory.rename(&name.0, &unfinished)?;
        let Some(file) = self.directory.open(&unfinished)? else { return Ok(None) };
        if to > INDEX_MAX || file.length()? != self.layout.file_bytes(to) {
            self.directory.remove(&unfinished)?;
            return Ok(None);
        }
        write_blank_slots(&file, &self.layout, to, self.blank.salt)?;
        file.sync()?;
        self.directory.rename(&unfinished, &name.1)?;
        self.directory.sync()?;
        Ok(Some(file))
    }
}

fn write_blank_slots<F: DirectoryFile>(
    file: &F,
    layout: &Layout,
    index: u32,
    salt: u64,
) -> io::Result<()> {
    for sequence in 0..SLOTS {
        let slot = format::encode_slot(salt, sequence, &Marker::default());
        file.write_at(layout.slot(index, sequence), &slot)?;
    }
    Ok(())
}

/// Writes zeros at `place`. Not durable before a sync.
pub(super) fn extend<F: DirectoryFile>(
    file: &F,
    block: usize,
    place: Range<u64>,
    is_over: &dyn Fn() -> bool,
) -> io::Result<()> {
    let longest = chunk(place.end.saturating_sub(place.start));
    let mut zeros = Blocks::default();
    zeros.clear(longest);
    zeros.add_zeros(longest);
    let mut at = place.start;
    while at < place.end {
        if is_over() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let length = chunk(place.end.saturating_sub(at));
        let piece = zeros.bytes().get(..length).unwrap_or(&[]);
        if at.is_multiple_of(block as u64) && piece.len().is_multiple_of(block) {
            file.write_ahead(at, piece)?;
        } else {
            file.write_at(at, piece)?;
        }
        at = at.saturating_add(piece.len() as u64);
    }
    Ok(())
}
