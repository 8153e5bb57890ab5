//! Every release must read the repositories in `golden/`. With `QUORATE_GOLDEN=write`, those of the
//! current format version are recorded, unless they exist.

use std::path::Path;
use std::{env, fs};

use super::*;
use crate::format::VERSION;

/// Writes the same history in every version: a base with a part, a snapshot, a rewind and a merge.
/// From version 2 on, its hour `is_sealed`. Returns the state at each restore point.
fn play(world: &mut World, is_sealed: bool) -> Vec<(i64, State)> {
    let mut states = Vec::new();
    let mut write = |world: &mut World, pages: Range<u64>, length| {
        let layer = world.write(pages, length);
        states.push((world.now, world.state.clone()));
        layer
    };
    let base = write(world, 1..18, 4100);
    let first = world.state.clone();
    let second = write(world, 3..5, 0);
    world.repository.create_snapshot("golden".parse().unwrap(), (&second).into()).unwrap();
    world.rewind(base.to, &first);
    for page in 30..37 {
        write(world, page..page + 1, 9);
    }
    world.maintenance().merge().unwrap();
    if is_sealed {
        world.now += 3_600_000;
        write(world, 40..41, 9);
        world.archive.seal().unwrap();
    }
    world.beat();
    states
}

#[test]
fn recorded_repositories_restore() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
    let settings = |directory: &Path, is_encrypted: bool| {
        let url =
            Location::Directory(directory.join(if is_encrypted { "encrypted" } else { "plain" }));
        BackupSettings {
            key_file: is_encrypted.then(|| golden.join("key")),
            ..BackupSettings::new(url)
        }
    };
    let current = golden.join(VERSION.to_string());
    if env::var("QUORATE_GOLDEN").is_ok_and(|it| it == "write") && !current.exists() {
        for is_encrypted in [false, true] {
            let repository = Repository::create(&settings(&current, is_encrypted), VOLUME);
            play(&mut World::over(repository.unwrap()), true);
        }
    }
    for (version, is_encrypted) in (1..=VERSION).flat_map(|it| [(it, false), (it, true)]) {
        let expected = play(&mut World::in_memory(), version >= 2);
        let directory = golden.join(version.to_string());
        assert!(fs::exists(&directory).unwrap(), "format {version} has no golden files");
        let repository = Arc::new(Repository::open(&settings(&directory, is_encrypted)).unwrap());
        let catalog = repository.catalog().unwrap();
        assert!(catalog.layers().iter().any(|layer| layer.level > 0));
        let mut outline = Outline::load(Arc::clone(&repository)).unwrap();
        assert_eq!(repository.newest_claim().unwrap().is_some(), version >= 2);
        assert_eq!(outline.catalog().layers().iter().any(Layer::is_span), version >= 2);
        for (time, state) in &expected {
            let point = catalog.at_time(*time).unwrap().point;
            assert_eq!(outline.at_time(*time).unwrap().point, point);
            assert!(restore(&repository, &catalog, point).unwrap() == *state);
        }
        assert_eq!(repository.snapshot(&"golden".parse().unwrap()).unwrap().time, expected[1].0);
    }
}

/// A later release must finish a rewind that this one has started.
#[test]
fn the_superblock_of_a_rewind_is_stable() {
    let point = |lsn, writer| Point { lsn: Lsn::new(lsn), writer };
    let rewind = Rewind { target: point(1, 2), from: Some(point(3, 4)) };
    let number = |number: u64| number.to_le_bytes().to_vec();
    let bytes =
        [b"rewind1\n".to_vec(), number(1), number(2), vec![1], number(3), number(4)].concat();
    let plain = quorate_fs::layout::superblock();
    assert_eq!((Rewind::pending(&bytes), &rewind.superblock(&plain)), (Some(rewind), &bytes));
    assert_eq!((Rewind::pending(&plain), Rewind::superblock_after(&bytes)), (None, plain));

    let region = quorate_fs::layout::region_superblock(b"state");
    let bytes = [bytes, number(region.len() as u64), region.clone()].concat();
    // A rewind may replace an unfinished one.
    assert_eq!([&rewind.superblock(&region), &rewind.superblock(&bytes)], [&bytes; 2]);
    assert_eq!((Rewind::pending(&bytes), Rewind::superblock_after(&bytes)), (Some(rewind), region));
}
