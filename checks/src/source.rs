//! Which sources this program was built from, and which ones a repository has.

use std::path::{Path, PathBuf};

#[path = "../sources.rs"]
mod sources;

/// The first 64 bits of the SHA-256 of the core's sources, as hexadecimal digits.
pub const CORE: &str = env!("QUORATE_SOURCE_CORE");

/// The same of the models' sources.
pub const LIVENESS: &str = env!("QUORATE_SOURCE_LIVENESS");

/// The same without those that judge liveness: an exploration doesn't depend on them.
pub const MODELS: &str = env!("QUORATE_SOURCE_MODELS");

/// The sources of processes in a repository. They are hashed when they are asked for: were it done
/// by the build, each change of the node would build all models anew.
#[derive(Debug)]
pub(crate) struct Tree {
    root: PathBuf,
    /// The hash of the node's sources.
    pub(crate) node: String,
    /// That of what mounts volumes and runs PostgreSQL on them.
    pub(crate) mount: String,
}

impl Tree {
    /// Returns the sources of the repository whose ledgers are in `folder`.
    pub(crate) fn around(folder: &Path) -> Self {
        let root = folder.join("..");
        let node = sources::hash(&root.join("node/src"), &sources::AROUND_NODES);
        Self { node, mount: sources::hash(&root.join("mount/src"), &[]), root }
    }

    /// Returns the hash of some files, given by their paths from the repository's root.
    pub(crate) fn hash(&self, files: &[String]) -> String {
        sources::hash_files(&self.root, files.iter().map(|file| self.root.join(file)).collect())
    }
}
