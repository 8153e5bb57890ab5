//! The FUSE request handlers.
//!
//! Files are opened with direct I/O, so that a write arrives in one piece and becomes one
//! mini-transaction. There are two exceptions. PostgreSQL's `pg_internal.init` is cached
//! write-through, and files that do not outlive this process are cached write-back.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use fuser::{
    Errno, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr, Request, SecurityContext, SetAttr, WriteFlags,
};
use quorate_core::id::PageId;
use rustix::fs::{FallocateFlags, OFlags, XattrFlags};

use self::attributes::{attributes, file_type, stored_time};
use self::writing::WriteRequest;
use crate::clients;
use crate::directory::NAME_BYTES_MAX;
use crate::files::{Files, Read, WRITE_BYTES_MAX};
use crate::layout::{BLOCK_BYTES, Kind, ROOT};
use crate::pages::Pages;
use crate::tree::{InodeStat, New, Ownership, Setting, Xattrs};

mod attributes;
mod writing;

/// How long the kernel may cache entries and attributes without a lease. No other process changes
/// the files.
const VALID: Duration = Duration::from_secs(24 * 60 * 60);

/// The number of FUSE threads, and so of operations that can wait for the volume at once. Syncs
/// wait without a thread.
pub(crate) const THREADS: u16 = 20;

/// The most threads that read for the kernel's cache. The others stay free for commits.
const BACKGROUND_MAX: u16 = THREADS - 4;

/// The FUSE interface to a file system.
#[derive(Debug)]
pub struct Mounted<P: Pages> {
    files: std::sync::Arc<Files<P>>,
    keeping: KernelCache,
    users: Users,
}

/// The kind of process that uses the files, which determines how I/O errors are handled.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Users {
    /// Ordinary programs, which receive the error.
    #[default]
    Programs,
    /// A PostgreSQL server, which must never see an I/O error: during recovery it takes one for the
    /// end of the WAL. A read that times out is retried. On any other error the server is stopped
    /// before the request is answered.
    Server,
}

/// Whether the kernel caches file contents.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum KernelCache {
    /// No caching, except of `pg_internal.init`. Every write reaches this process.
    #[default]
    Nothing,
    /// Write-back caching: writes reach this process late, out of order, or never.
    All,
}

impl<P: Pages> Mounted<P> {
    /// Creates the FUSE interface to `files`.
    #[must_use]
    pub const fn new(files: std::sync::Arc<Files<P>>, keeping: KernelCache, users: Users) -> Self {
        Self { files, keeping, users }
    }

    /// Returns the flags with which a file is opened.
    fn open_mode(&self, file: PageId) -> FopenFlags {
        if self.keeping == KernelCache::All || self.files.is_cached(file) {
            FopenFlags::FOPEN_KEEP_CACHE
        } else {
            FopenFlags::FOPEN_DIRECT_IO
        }
    }

    /// Fails on a server's mount. With extended attributes, the kernel would ask for a file's
    /// capabilities before every cached write. After `ENOSYS` it stops asking.
    fn check_xattrs(&self) -> Result<(), rustix::io::Errno> {
        if self.users == Users::Server { Err(rustix::io::Errno::NOSYS) } else { Ok(()) }
    }

    /// Runs `look`, which answers from memory, if the mount has its lease.
    fn look<T>(
        &self,
        look: impl FnOnce() -> Result<T, rustix::io::Errno>,
    ) -> Result<T, rustix::io::Errno> {
        self.files.require_lease().and_then(|()| look())
    }

    /// Returns how long the kernel may cache an entry or attributes.
    fn valid(&self) -> Duration {
        self.files.lease_left().min(VALID)
    }

    fn entry(&self, reply: ReplyEntry, outcome: Result<InodeStat, rustix::io::Errno>) {
        match outcome {
            Ok(shown) => reply.entry(&self.valid(), &attributes(&shown), Generation(0)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn xattrs(&self, inode: INodeNo) -> Result<Xattrs, rustix::io::Errno> {
        self.check_xattrs()?;
        self.look(|| self.files.look(|tree| tree.xattrs(page(inode))))
    }

    fn set_xattr(
        &self,
        inode: INodeNo,
        name: &OsStr,
        value: Option<&[u8]>,
        flags: XattrFlags,
    ) -> Result<(), rustix::io::Errno> {
        self.check_xattrs()?;
        self.files.change(|tree, now, changes| {
            tree.set_xattr(page(inode), (name.as_bytes(), value), flags, now, changes)
        })
    }

    /// Returns the outcome of a request. If it is an I/O error, stops a server first.
    fn told<T>(
        &self,
        process: u32,
        outcome: Result<T, rustix::io::Errno>,
    ) -> Result<T, rustix::io::Errno> {
        if self.users == Users::Server && matches!(outcome, Err(rustix::io::Errno::IO)) {
            clients::end(process, self.files.failed().is_some());
        }
        outcome
    }

    /// Syncs a file, and then calls `reply`.
    fn sync(
        &self,
        process: u32,
        file: PageId,
        is_data_only: bool,
        reply: impl FnOnce(Result<(), rustix::io::Errno>) + Send + 'static,
    ) {
        let then = self.files.pending_syncs().add(process, Box::new(self.synced(process, reply)));
        match self.files.admit(|gate| gate.before_sync(&self.files, file)) {
            Ok(()) => self.run_aside(self.files.is_sync_blocked(file), move |mounted| {
                mounted.files.sync(file, is_data_only, then);
            }),
            Err(error) => then(Err(error)),
        }
    }

    /// Wraps `reply` to handle the outcome of a sync as [`Self::told`] does. A sync that fails with
    /// `EIO` means that the volume is lost.
    fn synced(
        &self,
        process: u32,
        reply: impl FnOnce(Result<(), rustix::io::Errno>) + Send + 'static,
    ) -> impl FnOnce(Result<(), rustix::io::Errno>) + Send + 'static {
        let users = self.users;
        move |outcome| {
            if users == Users::Server && outcome == Err(rustix::io::Errno::IO) {
                clients::end(process, true);
            }
            reply(outcome);
        }
    }
}

fn errno(error: rustix::io::Errno) -> Errno {
    Errno::from_i32(error.raw_os_error())
}

const fn page(inode: INodeNo) -> PageId {
    PageId::new(inode.0)
}

const fn ownership(owner: Owner) -> Ownership {
    Ownership { user: owner.uid, group: owner.gid }
}

const fn permissions(mode: Mode, umask: Mode) -> u16 {
    mode.difference(umask).bits()
}

const fn open_flags(flags: OpenFlags) -> OFlags {
    OFlags::from_bits_retain(flags.0.cast_unsigned())
}

/// Answers a request for up to `size` bytes, or for their number if `size` is zero.
fn sized(reply: ReplyXattr, size: u32, outcome: Result<Vec<u8>, rustix::io::Errno>) {
    match outcome.map(|bytes| (u32::try_from(bytes.len()).unwrap_or(u32::MAX), bytes)) {
        Ok((length, _)) if size == 0 => reply.size(length),
        Ok((length, _)) if length > size => reply.error(Errno::ERANGE),
        Ok((_, bytes)) => reply.data(&bytes),
        Err(error) => reply.error(errno(error)),
    }
}

fn empty(reply: ReplyEmpty, outcome: Result<(), rustix::io::Errno>) {
    match outcome {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

impl<P: Pages> Filesystem for Mounted<P> {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.files.retry_reads(self.users == Users::Server);
        // The parts of a large direct write must arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // PostgreSQL works without these capabilities.
        let _ = config.add_capabilities(match self.keeping {
            KernelCache::Nothing => InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
            KernelCache::All => InitFlags::FUSE_WRITEBACK_CACHE,
        });
        if self.users == Users::Server {
            // Otherwise a failed extension of a file drops its cache, concurrently with writes.
            let _ = config.add_capabilities(InitFlags::FUSE_EXPLICIT_INVAL_DATA);
        }
        let _ = config.set_max_background(BACKGROUND_MAX);
        let _ = config.set_congestion_threshold(BACKGROUND_MAX);
        let _ = config.set_max_write(u32::try_from(WRITE_BYTES_MAX).unwrap_or(u32::MAX));
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.look(|| self.files.lookup(page(parent), name.as_bytes()));
        self.entry(reply, found);
    }

    fn forget(&self, _: &Request, inode: INodeNo, count: u64) {
        self.files.forget(page(inode), count);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let show = || self.files.show(page(inode));
        // An unmount needs the attributes of the mount point.
        match if page(inode) == ROOT { show() } else { self.look(show) } {
            Ok(shown) => reply.attr(&self.valid(), &attributes(&shown)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let inode = page(inode);
        let setting = Setting {
            mode: changes.mode.map(|mode| mode.bits()),
            user: changes.uid,
            group: changes.gid,
            accessed: changes.atime.map(stored_time),
            modified: changes.mtime.map(stored_time),
        };
        let resized = changes.size.map_or(Ok(()), |size| self.files.resize(inode, size));
        let set = resized.and_then(|()| {
            if setting == Setting::default() { Ok(()) } else { self.files.set(inode, setting) }
        });
        match self.told(request.pid(), set.and_then(|()| self.files.show(inode))) {
            Ok(shown) => reply.attr(&self.valid(), &attributes(&shown)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.look(|| self.files.look(|tree| tree.target(page(inode)).map(<[u8]>::to_vec))) {
            Ok(target) => reply.data(&target),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = match kind {
            FileType::RegularFile => Kind::File,
            FileType::NamedPipe => Kind::Pipe,
            FileType::Socket => Kind::Socket,
            FileType::BlockDevice
            | FileType::CharDevice
            | FileType::Directory
            | FileType::Symlink => return reply.error(Errno::EPERM),
        };
        let (mode, owner) = (permissions(mode, umask), ownership(owner));
        let new = New { kind, mode, owner, target: &[] };
        let created = self.files.create(page(parent), name.as_bytes(), new);
        self.entry(reply, self.told(request.pid(), created));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (mode, owner) = (permissions(mode, umask), ownership(owner));
        let new = New { kind: Kind::Directory, mode, owner, target: &[] };
        let admitted = self.files.admit_name(page(parent), name.as_bytes(), None);
        let created = admitted.and_then(|()| self.files.create(page(parent), name.as_bytes(), new));
        self.entry(reply, self.told(request.pid(), created));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (parent, name) = (page(parent), name.as_bytes());
        let removed =
            self.files.change(|tree, now, changes| tree.unlink(parent, name, now, changes));
        empty(reply, self.told(request.pid(), removed));
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (parent, name) = (page(parent), name.as_bytes());
        let removed = self
            .files
            .change(|tree, now, changes| tree.remove_directory(parent, name, now, changes));
        empty(reply, self.told(request.pid(), removed));
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (owner, target) = (ownership(owner), target.as_os_str().as_bytes());
        let new = New { kind: Kind::Symlink, mode: 0o777, owner, target };
        let admitted = self.files.admit_name(page(parent), name.as_bytes(), None);
        let created = admitted.and_then(|()| self.files.create(page(parent), name.as_bytes(), new));
        self.entry(reply, self.told(request.pid(), created));
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let is_new = flags.contains(RenameFlags::RENAME_NOREPLACE);
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let from = (page(parent), name.as_bytes());
        let to = (page(new_parent), new_name.as_bytes());
        let renamed = self.files.look(|tree| tree.find(from.0, from.1)).and_then(|file| {
            self.files.admit_name(to.0, to.1, Some(file))?;
            // The rename of a data directory commits its contents.
            if self.files.show(file)?.kind == Kind::Directory {
                self.files.ship(None)?;
            }
            self.files.change(|tree, now, changes| tree.rename(from, to, is_new, now, changes))
        });
        empty(reply, self.told(request.pid(), renamed));
    }

    fn link(
        &self,
        request: &Request,
        inode: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let (inode, parent, name) = (page(inode), page(parent), name.as_bytes());
        let linked = self.files.admit_name(parent, name, Some(inode)).and_then(|()| {
            self.files.change(|tree, now, changes| {
                tree.link(inode, parent, name, now, changes)?;
                tree.remember(inode)
            })
        });
        self.entry(reply, self.told(request.pid(), linked));
    }

    fn open(&self, request: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.files.admit(|gate| gate.before_open(&self.files, page(inode), request.pid())) {
            Ok(()) => reply.opened(FileHandle(0), self.open_mode(page(inode))),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (inode, length) = (page(inode), usize::try_from(size).unwrap_or(usize::MAX));
        let admitted = self.files.admit(|gate| gate.before_read(&self.files, inode, offset));
        let read = admitted.and_then(|()| self.files.read_for_process(inode, offset, length));
        // A damaged page must not stop a server that reads only adjacent pages.
        let is_unseen = read.is_err()
            && self.keeping == KernelCache::All
            && !open_flags(flags).contains(OFlags::DIRECT)
            && self.files.failed().is_none()
            && self.files.was_read_ahead(inode, offset, length);
        if is_unseen {
            // It must not be given as the reason of the server's next exit.
            self.files.take_fault();
        }
        match if is_unseen { read } else { self.told(request.pid(), read) } {
            Ok(Read { bytes, upcoming, .. }) => {
                reply.data(&bytes);
                // The kernel reads ahead only in the files that it caches.
                if self.keeping == KernelCache::Nothing && !upcoming.is_empty() {
                    self.run_aside(true, move |mounted| mounted.files.fetch_pages(&upcoming));
                }
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn write(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let write =
            WriteRequest { process: request.pid(), inode: page(inode), offset, how, flags, reply };
        self.start_write(write, bytes);
    }

    fn fsync(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        is_data_only: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(request.pid(), page(inode), is_data_only, |synced| empty(reply, synced));
    }

    fn fsyncdir(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(request.pid(), page(inode), true, |synced| empty(reply, synced));
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        /// The number of positions taken by `.` and `..`.
        const DOTS: u64 = 2;
        if let Err(error) = self.files.require_lease() {
            return reply.error(errno(error));
        }
        let id = page(inode);
        let listed = self.files.look(|tree| {
            let dots = [(b".".as_slice(), id), (b"..".as_slice(), tree.parent(id)?)];
            for (place, (name, inode)) in (1..).zip(dots) {
                if place > offset
                    && reply.add(
                        INodeNo(inode.get()),
                        place,
                        FileType::Directory,
                        OsStr::from_bytes(name),
                    )
                {
                    return Ok(());
                }
            }
            for (place, name, inode) in tree.list(id, offset.saturating_sub(DOTS))? {
                let kind = file_type(tree.show(inode)?.kind);
                let place = place.saturating_add(DOTS);
                if reply.add(INodeNo(inode.get()), place, kind, OsStr::from_bytes(name)) {
                    break;
                }
            }
            Ok(())
        });
        match listed {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (pages, free, files) = self
            .files
            .look(|tree| Ok((tree.pages(), tree.free(), tree.files())))
            .unwrap_or_default();
        let block = u32::try_from(BLOCK_BYTES).unwrap_or(u32::MAX);
        let name = u32::try_from(NAME_BYTES_MAX).unwrap_or(u32::MAX);
        reply.statfs(pages, free, free, files, free, block, name, block);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (mode, owner) = (permissions(mode, umask), ownership(owner));
        let new = New { kind: Kind::File, mode, owner, target: &[] };
        let (parent, name) = (page(parent), name.as_bytes());
        let admitted = self.files.admit_name(parent, name, None);
        match self.told(request.pid(), admitted.and_then(|()| self.files.create(parent, name, new)))
        {
            Ok(shown) => {
                let (handle, flags) = (FileHandle(0), self.open_mode(shown.inode));
                reply.created(&self.valid(), &attributes(&shown), Generation(0), handle, flags);
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn fallocate(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let is_killed = || clients::is_killed(request.pid());
        let allocated = self.files.fallocate(page(inode), (offset, length), mode, is_killed);
        empty(reply, self.told(request.pid(), allocated));
    }

    fn getxattr(&self, _: &Request, inode: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let value = |mut all: Xattrs| all.remove(name.as_bytes()).ok_or(rustix::io::Errno::NODATA);
        sized(reply, size, self.xattrs(inode).and_then(value));
    }

    fn listxattr(&self, _: &Request, inode: INodeNo, size: u32, reply: ReplyXattr) {
        let names =
            |all: Xattrs| all.into_keys().flat_map(|it| it.into_iter().chain([0])).collect();
        sized(reply, size, self.xattrs(inode).map(names));
    }

    fn setxattr(
        &self,
        _: &Request,
        inode: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: fuser::XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let flags = XattrFlags::from_bits_retain(flags.bits().cast_unsigned());
        empty(reply, self.set_xattr(inode, name, Some(value), flags));
    }

    fn removexattr(&self, _: &Request, inode: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(reply, self.set_xattr(inode, name, None, XattrFlags::REPLACE));
    }

    fn syncfs(&self, request: &Request, _: INodeNo, reply: ReplyEmpty) {
        empty(reply, self.told(request.pid(), self.files.sync_all()));
    }

    fn destroy(&self) {
        // There is no caller to report an error to. Earlier syncs have reported theirs.
        let _ = self.files.sync_all();
    }
}
