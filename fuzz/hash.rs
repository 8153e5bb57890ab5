//! Prints the hash of the core's sources, and that of the files that it is given, as ledgers name
//! them. Run in the repository's root.

use std::path::{Path, PathBuf};

#[path = "../checks/sources.rs"]
mod sources;

fn main() {
    let files = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let core = sources::hash(Path::new("core/src"), &[]);
    println!("{core} {}", sources::hash_files(Path::new(""), files));
}
