//! Handles write requests. A request that must wait for the volume gets a thread of its own, so
//! that reads continue without a write quorum. Each such thread stands for a blocked caller.

use std::sync::{Arc, mpsc};
use std::thread;

use fuser::{OpenFlags, ReplyWrite, WriteFlags};
use quorate_core::id::PageId;
use quorate_volume::volume::VolumeError;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::{KernelCache, Mounted, Users, errno, open_flags};
use crate::pages::Pages;
use crate::tree::Setting;

pub(super) struct WriteRequest {
    pub(super) process: u32,
    pub(super) inode: PageId,
    pub(super) offset: u64,
    pub(super) how: WriteFlags,
    pub(super) flags: OpenFlags,
    pub(super) reply: ReplyWrite,
}

impl<P: Pages> Mounted<P> {
    pub(super) fn start_write(&self, request: WriteRequest, bytes: &[u8]) {
        if !self.files.is_write_blocked(request.inode) {
            return self.run_write(request, bytes);
        }
        let copy = bytes.to_vec();
        self.run_aside(true, move |mounted| mounted.run_write(request, &copy));
    }

    /// Runs `request`, in a new thread if it `may_block`.
    pub(super) fn run_aside(&self, may_block: bool, request: impl FnOnce(&Self) + Send + 'static) {
        if !may_block {
            return request(self);
        }
        let mounted = Self { files: Arc::clone(&self.files), ..*self };
        let (sender, receiver) = mpsc::channel::<Box<dyn FnOnce(&Self) + Send>>();
        let run = move || receiver.recv().map(|request| request(&mounted));
        // Without a thread, sending fails.
        let _ = thread::Builder::new().name("blocked-request".into()).spawn(run);
        sender.send(Box::new(request)).unwrap_or_else(|unsent| unsent.0(self));
    }

    /// Fails the mount, because a later read would return the old contents. The request names no
    /// process, so the server's owner has to stop it.
    fn fail_writeback(&self, error: Errno) {
        self.files.fail(VolumeError::System(error.kind()));
        let _ = self.files.admit(|gate| {
            gate.before_failed_writeback();
            Ok(())
        });
    }

    fn run_write(&self, request: WriteRequest, bytes: &[u8]) {
        let WriteRequest { process, inode, offset, how, flags, reply } = request;
        let admitted =
            self.files.admit(|gate| gate.before_write(&self.files, inode, offset, bytes));
        let written = admitted.and_then(|()| {
            // Write-back splits pages anywhere, and its files do not outlive the mount.
            let bytes = match self.keeping {
                KernelCache::All => bytes,
                KernelCache::Nothing => self.files.whole_pages(inode, offset, bytes, process)?,
            };
            let written = self.files.write(inode, offset, bytes)?;
            if how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID) {
                let mode = self.files.show(inode)?.attributes.mode;
                // Without group execute permission, the set-group-ID bit means something else.
                let kept = if mode & 0o010 == 0 { 0o3777 } else { 0o1777 };
                if mode & kept != mode {
                    let setting = Setting { mode: Some(mode & kept), ..Setting::default() };
                    self.files.set(inode, setting)?;
                }
            }
            Ok(written)
        });
        if self.users == Users::Server
            && how.contains(WriteFlags::FUSE_WRITE_CACHE)
            && let Err(error) = written
        {
            self.fail_writeback(error);
        }
        let written = match self.told(process, written) {
            Ok(written) => u32::try_from(written).unwrap_or(u32::MAX),
            Err(error) => return reply.error(errno(error)),
        };
        // With direct I/O, the kernel leaves `O_SYNC` and `O_DSYNC` to the file system.
        let flags = open_flags(flags);
        if !flags.intersects(OFlags::DSYNC | OFlags::SYNC) {
            return reply.written(written);
        }
        let is_data_only = !flags.contains(OFlags::SYNC);
        self.sync(process, inode, is_data_only, move |synced| match synced {
            Ok(()) => reply.written(written),
            Err(error) => reply.error(errno(error)),
        });
    }
}
