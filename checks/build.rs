//! Names the sources that a build was made of, so that a figure can say what it was measured on.

use std::path::Path;

mod sources;

fn main() {
    let sources = [
        ("CORE", "../core/src", &[][..]),
        ("LIVENESS", "../models/src", &[]),
        ("MODELS", "../models/src", &["liveness"]),
    ];
    for (name, folder, except) in sources {
        let hash = sources::hash(Path::new(folder), except);
        println!("cargo:rustc-env=QUORATE_SOURCE_{name}={hash}");
        println!("cargo:rerun-if-changed={folder}");
    }
}
