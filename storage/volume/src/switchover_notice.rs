//! Tells a standby writer on this machine that the active writer is about to exit.
//!
//! The standby then takes over as soon as that writer has disconnected, and does not wait for it to
//! reconnect. The notice is only a hint: without it, the takeover is slower.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The file in the standby's directory. It holds the counter of the active writer's epoch.
const FILE: &str = "switchover";

/// A notice, which is withdrawn on drop. One that is left behind expires with its epoch.
#[derive(Debug)]
pub struct SwitchoverNotice(PathBuf);

impl SwitchoverNotice {
    /// Notifies the standby with the directory `home` that the writer of `epoch` will exit.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn post(home: &Path, epoch: u64) -> io::Result<Self> {
        let notice = Self(home.join(FILE));
        fs::write(&notice.0, epoch.to_string()).map(|()| notice)
    }

    pub(crate) fn is_posted(home: &Path, epoch: u64) -> bool {
        fs::read_to_string(home.join(FILE)).is_ok_and(|text| text.parse() == Ok(epoch))
    }
}

impl Drop for SwitchoverNotice {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
