//! Compiles `src/library.rs` into the shared library that this crate embeds.

use std::env;
use std::error::Error;
use std::path::Path;
use std::process::Command;

/// The library is the same in every profile. `-z defs` fails the build, and not a server's start,
/// if it needs a symbol that the C library lacks.
const OPTIONS: &str = "--edition=2024 --crate-type=cdylib --crate-name=quorate_preload \
    -Cpanic=abort -Copt-level=2 -Clto -Cstrip=symbols -Ctarget-feature=-crt-static \
    -Clink-arg=-Wl,-z,defs";

/// The lints that apply in addition when clippy runs.
const LINTS: &str = "-Dwarnings -Dclippy::undocumented_unsafe_blocks -Dclippy::indexing_slicing \
    -Dclippy::unwrap_used -Dclippy::cast_possible_truncation";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-env-changed=RUSTC_WORKSPACE_WRAPPER");
    let compiler = env::var("RUSTC")?;
    let clippy = env::var("RUSTC_WORKSPACE_WRAPPER").ok().filter(|path| path.contains("clippy"));
    let mut command = Command::new(clippy.as_ref().unwrap_or(&compiler));
    if clippy.is_some() {
        command.arg(&compiler).args(LINTS.split_whitespace());
    }
    command.args(OPTIONS.split_whitespace()).args(["--target", &env::var("TARGET")?]);
    command.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    command
        .arg("src/library.rs")
        .arg("-o")
        .arg(Path::new(&env::var("OUT_DIR")?).join("library.so"));
    Ok(command.status()?.success().ok_or("cannot compile the preload library")?)
}
