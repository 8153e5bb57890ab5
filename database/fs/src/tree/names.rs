//! Directory operations: looking up, creating, linking, removing and renaming.

use std::collections::BTreeSet;

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::{Changes, Inode, Ownership, Tree};
use crate::directory::NAME_BYTES_MAX;
use crate::layout::{self, Attributes, Kind, ROOT, StoredEntry, Time, Times};

/// The maximum length of a symbolic link's target, as on Linux.
const TARGET_BYTES_MAX: usize = 4095;

/// The set-group-ID bit. Inodes created in such a directory inherit its group.
const SET_GROUP: u16 = 0o2000;

/// The parameters of a new inode.
#[derive(Clone, Copy, Debug)]
pub struct New<'a> {
    /// Its type.
    pub kind: Kind,
    /// Its permissions.
    pub mode: u16,
    /// Its owner. A set-group-ID directory overrides the group.
    pub owner: Ownership,
    /// What a symbolic link points to.
    pub target: &'a [u8],
}

impl Tree {
    /// Returns the inode of this name in a directory.
    ///
    /// # Errors
    /// `ENOENT` if there is none, `ENOTDIR` if that isn't a directory.
    pub fn find(&self, parent: PageId, name: &[u8]) -> Result<PageId, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let entry = self.directory(parent)?.get(name).ok_or(Errno::NOENT)?;
        Ok(entry.inode)
    }

    /// Returns the directory that a directory is in.
    ///
    /// # Errors
    /// `ENOTDIR` if it isn't one.
    pub fn parent(&self, id: PageId) -> Result<PageId, Errno> {
        Ok(self.directory(id)?.parent)
    }

    /// Returns the position, name and inode of each entry of a directory after position `behind`.
    ///
    /// # Errors
    /// `ENOTDIR` if it isn't one.
    pub fn list(
        &self,
        id: PageId,
        behind: u64,
    ) -> Result<impl Iterator<Item = (u64, &[u8], PageId)>, Errno> {
        Ok(self.directory(id)?.behind(behind))
    }

    /// Returns the directory in which an inode was most recently linked.
    pub(crate) fn home(&self, id: PageId) -> Option<PageId> {
        self.get(id).ok().map(|inode| inode.home)
    }

    /// Returns whether an inode is a file in a directory of this name.
    #[must_use]
    pub fn is_in(&self, id: PageId, name: &[u8]) -> bool {
        let home = self.get(id).ok().filter(|inode| inode.kind == Kind::File);
        home.is_some_and(|inode| self.is_named(inode.home, name))
    }

    /// Returns the inode at `path`, which starts at the root and has no leading slash.
    pub fn resolve(&self, path: &str) -> Result<PageId, Errno> {
        path.split('/').try_fold(ROOT, |id, name| self.find(id, name.as_bytes()))
    }

    /// Returns the path of an inode, as [`Self::resolve`] takes it. This scans each directory on
    /// the way.
    pub(crate) fn path(&self, mut id: PageId) -> Option<String> {
        let mut names = Vec::new();
        while id != ROOT {
            let parent = self.parent(id).or_else(|_| self.get(id).map(|inode| inode.home)).ok()?;
            let (_, name, _) = self.list(parent, 0).ok()?.find(|(.., inode)| *inode == id)?;
            names.push(String::from_utf8_lossy(name));
            id = parent;
        }
        names.reverse();
        Some(names.join("/"))
    }

    /// Returns the paths of those `files` that have one, with one scan of each directory.
    #[must_use]
    pub fn paths(&self, files: &BTreeSet<PageId>) -> Vec<(PageId, String)> {
        let homes = files.iter().flat_map(|file| self.get(*file)).map(|inode| inode.home);
        let mut paths = Vec::new();
        for home in BTreeSet::from_iter(homes) {
            let (Some(directory), Ok(entries)) = (self.path(home), self.list(home, 0)) else {
                continue;
            };
            let separator = if home == ROOT { "" } else { "/" };
            for (_, name, file) in entries.filter(|(.., file)| files.contains(file)) {
                let name = String::from_utf8_lossy(name);
                paths.push((file, format!("{directory}{separator}{name}")));
            }
        }
        paths
    }

    /// Returns whether a directory has this name.
    #[must_use]
    pub fn is_named(&self, id: PageId, name: &[u8]) -> bool {
        self.parent(id).and_then(|above| self.find(above, name)) == Ok(id)
    }

    /// Checks that a name can be added to a directory.
    fn check_new(&self, parent: PageId, name: &[u8]) -> Result<(), Errno> {
        if self.get(parent)?.is_removed {
            return Err(Errno::NOENT);
        }
        match self.find(parent, name) {
            Ok(_) => Err(Errno::EXIST),
            Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates an inode and its first directory entry.
    ///
    /// # Errors
    /// `EEXIST`, `ENAMETOOLONG`, `ENOENT` in a directory that is gone, `ENOSPC`.
    pub fn create(
        &mut self,
        parent: PageId,
        name: &[u8],
        new: New<'_>,
        now: Time,
        changes: &mut Changes,
    ) -> Result<PageId, Errno> {
        self.check_new(parent, name)?;
        if new.target.len() > TARGET_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let id = self.take_page(parent)?;
        if let Err(error) = self.make_room(parent, changes) {
            self.give_pages(vec![id]);
            return Err(error);
        }
        let of_parent = self.get(parent)?.attributes;
        let Ownership { user, mut group } = new.owner;
        let mut mode = new.mode;
        if of_parent.mode & SET_GROUP != 0 {
            group = of_parent.group;
            if new.kind == Kind::Directory {
                mode |= SET_GROUP;
            }
        }
        let is_directory = new.kind == Kind::Directory;
        let links = u32::from(!is_directory);
        let size = new.target.len() as u64;
        let times = Times { accessed: now, modified: now, changed: now };
        let attributes = Attributes { mode, user, group, links, size, times };
        let mut inode = Inode::new(new.kind, attributes, parent);
        inode.target = new.target.to_vec();
        self.inodes.insert(id, inode);
        self.save(id, changes);
        self.add_name(parent, name, id, now, changes)?;
        self.count_directories(parent, is_directory, 1);
        Ok(id)
    }

    /// Creates a hard link.
    ///
    /// # Errors
    /// `EPERM` for a directory, `EMLINK`, and as [`Tree::create`].
    pub fn link(
        &mut self,
        id: PageId,
        parent: PageId,
        name: &[u8],
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        self.check_new(parent, name)?;
        let inode = self.get(id)?;
        if inode.kind == Kind::Directory {
            return Err(Errno::PERM);
        }
        if inode.is_removed {
            return Err(Errno::NOENT);
        }
        let links = inode.attributes.links.checked_add(1).ok_or(Errno::MLINK)?;
        self.make_room(parent, changes)?;
        let inode = self.get_mut(id)?;
        inode.attributes.links = links;
        inode.attributes.times.changed = now;
        inode.home = parent;
        self.save(id, changes);
        self.add_name(parent, name, id, now, changes)
    }

    /// Removes a name of anything but a directory.
    ///
    /// # Errors
    /// `ENOENT`, or `EISDIR` for a directory.
    pub fn unlink(
        &mut self,
        parent: PageId,
        name: &[u8],
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        let id = self.find(parent, name)?;
        if self.get(id)?.kind == Kind::Directory {
            return Err(Errno::ISDIR);
        }
        self.remove_name(parent, name, now, changes);
        self.lose_name(id, now, changes);
        Ok(())
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// `ENOENT`, `ENOTDIR` or `ENOTEMPTY`.
    pub fn remove_directory(
        &mut self,
        parent: PageId,
        name: &[u8],
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        let id = self.find(parent, name)?;
        if !self.directory(id)?.is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.remove_name(parent, name, now, changes);
        self.lose_name(id, now, changes);
        self.count_directories(parent, true, -1);
        Ok(())
    }

    /// Renames an entry. An existing target is replaced, unless `is_new` forbids that.
    ///
    /// # Errors
    /// As POSIX specifies for `rename`.
    pub fn rename(
        &mut self,
        from: (PageId, &[u8]),
        to: (PageId, &[u8]),
        is_new: bool,
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        let ((parent, name), (new_parent, new_name)) = (from, to);
        let id = self.find(parent, name)?;
        let is_directory = self.get(id)?.kind == Kind::Directory;
        let replaced = match self.check_new(new_parent, new_name) {
            Ok(()) => None,
            Err(Errno::EXIST) if !is_new => Some(self.find(new_parent, new_name)?),
            Err(error) => return Err(error),
        };
        if replaced == Some(id) {
            return Ok(());
        }
        if is_directory && self.is_under(new_parent, id) {
            return Err(Errno::INVAL);
        }
        if let Some(replaced) = replaced {
            match (is_directory, &self.get(replaced)?.directory) {
                (true, None) => return Err(Errno::NOTDIR),
                (false, Some(_)) => return Err(Errno::ISDIR),
                (true, Some(directory)) if !directory.is_empty() => return Err(Errno::NOTEMPTY),
                (true, Some(_)) | (false, None) => {}
            }
            self.remove_name(parent, name, now, changes);
            let block = self.directory_mut(new_parent)?.point(new_name, id);
            self.save_entries(new_parent, block, changes);
            self.touch(new_parent, now, changes);
            self.lose_name(replaced, now, changes);
            self.count_directories(new_parent, is_directory, -1);
        } else {
            self.make_room(new_parent, changes)?;
            self.remove_name(parent, name, now, changes);
            self.add_name(new_parent, new_name, id, now, changes)?;
        }
        self.count_directories(parent, is_directory, -1);
        self.count_directories(new_parent, is_directory, 1);
        let inode = self.get_mut(id)?;
        inode.home = new_parent;
        inode.attributes.times.changed = now;
        if let Some(directory) = &mut inode.directory {
            directory.parent = new_parent;
        }
        self.save(id, changes);
        Ok(())
    }

    /// Returns whether a directory is `above`, or somewhere in it.
    fn is_under(&self, id: PageId, above: PageId) -> bool {
        let mut at = id;
        while at != above && at != ROOT {
            let Ok(parent) = self.parent(at) else { return false };
            at = parent;
        }
        at == above
    }

    /// Ensures that a directory has a page for one more entry.
    fn make_room(&mut self, id: PageId, changes: &mut Changes) -> Result<(), Errno> {
        let block = self.directory(id)?.block_with_room() as u64;
        if self.get(id)?.blocks.page_of(block).is_none() {
            self.allocate(id, block, 1)?;
            self.save(id, changes);
            // Initialize the page: a removal may free room in another block, which would leave this
            // one without a valid encoding.
            if let Some(page) = self.get(id)?.blocks.page_of(block) {
                changes.put(page, layout::encode(&Vec::<StoredEntry>::new()).unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Adds a name to a directory that has room for it.
    fn add_name(
        &mut self,
        parent: PageId,
        name: &[u8],
        id: PageId,
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        let block = self.directory_mut(parent)?.add(name, id);
        self.save_entries(parent, Some(block), changes);
        self.touch(parent, now, changes);
        Ok(())
    }

    fn remove_name(&mut self, parent: PageId, name: &[u8], now: Time, changes: &mut Changes) {
        let block = self.directory_mut(parent).ok().and_then(|directory| directory.remove(name));
        self.save_entries(parent, block, changes);
        self.touch(parent, now, changes);
    }

    fn save_entries(&self, id: PageId, block: Option<usize>, changes: &mut Changes) {
        let (Some(block), Ok(inode)) = (block, self.get(id)) else { return };
        let entries = inode.directory.as_ref().map(|directory| directory.stored(block));
        let page = inode.blocks.page_of(block as u64);
        let bytes = entries.and_then(|entries| layout::encode(&entries));
        assert!(page.is_some() && bytes.is_some(), "a directory has pages for its entries");
        if let (Some(page), Some(bytes)) = (page, bytes) {
            changes.put(page, bytes);
        }
    }

    fn touch(&mut self, id: PageId, now: Time, changes: &mut Changes) {
        if let Ok(inode) = self.get_mut(id) {
            inode.attributes.times.modified = now;
            inode.attributes.times.changed = now;
        }
        self.save(id, changes);
    }

    /// Decrements an inode's link count. At zero, the inode is freed once the kernel has forgotten
    /// it.
    fn lose_name(&mut self, id: PageId, now: Time, changes: &mut Changes) {
        let Ok(inode) = self.get_mut(id) else { return };
        inode.attributes.links = inode.attributes.links.saturating_sub(1);
        inode.attributes.times.changed = now;
        if inode.attributes.links > 0 {
            return self.save(id, changes);
        }
        inode.is_removed = true;
        self.collect(id);
    }

    fn count_directories(&mut self, parent: PageId, is_directory: bool, by: i32) {
        if is_directory && let Ok(directory) = self.directory_mut(parent) {
            directory.directories = directory.directories.saturating_add_signed(by);
        }
    }
}
