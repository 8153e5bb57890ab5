//! Hands a database to this machine's user, whose ID may differ from that on the last machine.

use quorate_fs::files::Files;
use quorate_fs::layout::{Kind, ROOT};
use quorate_fs::pages::Pages;
use quorate_fs::tree::{Ownership, Setting};

use crate::{PostgresError, Programs, doing};

/// Makes the server's user the owner of all `files`, unless it owns their root already.
///
/// # Errors
/// When the files cannot be changed. The call can be repeated.
pub fn adopt<P: Pages>(programs: &Programs, files: &Files<P>) -> Result<(), PostgresError> {
    let Ownership { user, group } = programs.owner();
    let change = || {
        if files.show(ROOT)?.attributes.user == user {
            return Ok(());
        }
        let (mut all, mut next) = (vec![ROOT], 0);
        while let Some(inode) = all.get(next).copied() {
            if files.show(inode)?.kind == Kind::Directory {
                files.look(|tree| tree.list(inode, 0).map(|it| all.extend(it.map(|it| it.2))))?;
            }
            next += 1;
        }
        let owner = Setting { user: Some(user), group: Some(group), ..Setting::default() };
        // The root is last.
        all.into_iter().rev().try_for_each(|inode| files.set(inode, owner))
    };
    change().map_err(|errno| doing("changing the owner of the database's files")(errno.into()))
}
