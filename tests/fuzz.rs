//! Bytes that a fuzzer found worth keeping, given to the decoders that they are for.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_checks::trace::Trace;
use quorate_node::decoders::{self, Decoder};

/// Returns everything of this repository that takes bytes from outside.
fn all() -> impl Iterator<Item = Decoder> {
    decoders::ALL.into_iter().chain([Decoder { name: "trace", take: Trace::accepts }])
}

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus")
}

fn inputs(name: &str) -> Vec<PathBuf> {
    let folder = std::fs::read_dir(corpus().join(name));
    let folder = folder.unwrap_or_else(|error| panic!("there is no corpus of {name}: {error}"));
    folder.map(|entry| entry.unwrap().path()).collect()
}

/// Bytes that once made a decoder panic, or broke what it promises, must never do so again; and a
/// corpus of which nothing is accepted tries no more than the first bytes.
#[test]
fn every_decoder_takes_its_corpus() {
    for decoder in all() {
        let mut accepted = 0;
        for path in inputs(decoder.name) {
            let bytes = std::fs::read(&path).unwrap();
            // A panic names the property, and this the file.
            eprintln!("{}", path.display());
            accepted += usize::from((decoder.take)(&bytes));
        }
        assert!(accepted > 0, "{} accepts nothing of its corpus", decoder.name);
    }
}

/// A corpus of no decoder is one that nobody tries; a large one makes every clone slow.
#[test]
fn the_corpus_is_small_and_of_decoders() {
    let known: BTreeSet<&str> = all().map(|decoder| decoder.name).collect();
    let mut bytes = 0;
    for entry in std::fs::read_dir(corpus()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(known.contains(name.as_str()), "there is no decoder {name}");
        bytes += inputs(&name).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
    }
    assert!(bytes < 1 << 20, "{bytes} bytes");
}
