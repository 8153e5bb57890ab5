//! A volume that is mounted as a file system through FUSE.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::support::cluster::Up;
use crate::support::mount::Mounted;
use crate::support::{PROGRAM, directory, fail, require, signal, succeed, text, wait_until};

/// Exercises the file operations that databases, editors and shells rely on.
fn use_it(at: &Path) {
    let (file, other) = (at.join("file"), at.join("other"));
    fs::write(&file, "hello").unwrap();
    // A file that is replaced by a rename stays readable through an open handle.
    let mut open = fs::File::open(&file).unwrap();
    fs::write(&other, "hello again").unwrap();
    fs::rename(&other, &file).unwrap();
    let mut printed = String::new();
    open.read_to_string(&mut printed).unwrap();
    assert_eq!(printed, "hello");
    assert_eq!(fs::read_to_string(&file).unwrap(), "hello again");
    fs::hard_link(&file, &other).unwrap();
    assert_eq!(fs::metadata(&file).unwrap().nlink(), 2);
    symlink("file", at.join("link")).unwrap();
    assert_eq!(fs::read_to_string(at.join("link")).unwrap(), "hello again");
    // Holes, and a region that is truncated and then extended again.
    let sparse = fs::File::create(at.join("sparse")).unwrap();
    sparse.write_at(b"end", 100_000_000).unwrap();
    sparse.set_len(100_000_001).unwrap();
    sparse.set_len(100_000_003).unwrap();
    let mut bytes = [1; 4];
    let sparse = fs::File::open(at.join("sparse")).unwrap();
    assert_eq!(sparse.read_at(&mut bytes, 99_999_999).unwrap(), 4);
    assert_eq!(bytes, [0, b'e', 0, 0]);
    assert!(fs::metadata(at.join("sparse")).unwrap().blocks() < 100);
    // Appends through two handles, and a write across a block boundary.
    let append = || fs::OpenOptions::new().append(true).open(&file).unwrap();
    let (mut first, mut second) = (append(), append());
    first.write_all(b", you").unwrap();
    second.write_all(b" there").unwrap();
    assert_eq!(fs::read_to_string(&other).unwrap(), "hello again, you there");
    let mut large = fs::File::create(at.join("large")).unwrap();
    large.write_all(&vec![7; 3_000_000]).unwrap();
    large.seek(SeekFrom::Start(8_190)).unwrap();
    large.write_all(b"across").unwrap();
    large.sync_all().unwrap();
    let large = fs::read(at.join("large")).unwrap();
    assert_eq!((large.len(), &large[8_189..8_197]), (3_000_000, b"\x07across\x07".as_slice()));
    // Directories, including operations that must fail.
    fs::create_dir_all(at.join("a/b/c")).unwrap();
    for index in 0..500 {
        fs::write(at.join(format!("a/{index}")), "").unwrap();
    }
    assert_eq!(fs::read_dir(at.join("a")).unwrap().count(), 501);
    let full = fs::remove_dir(at.join("a")).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::DirectoryNotEmpty);
    assert!(fs::rename(at.join("a"), at.join("a/b/a")).is_err());
    fs::set_permissions(at.join("a"), fs::Permissions::from_mode(0o750)).unwrap();
    assert_eq!(fs::metadata(at.join("a")).unwrap().mode() & 0o7777, 0o750);
}

/// Files must be unchanged after a crash of the mount process, and after a takeover.
#[test]
#[ignore = "system: needs FUSE"]
fn files_survive_the_mount_process() {
    require::fuse();
    let up = Up::start_with_standby(&directory("mount"));
    let at = directory("mounted");
    let mut mounted = Mounted::new(&up, &at);
    use_it(&at);
    let listed = |at: &Path| -> Vec<String> {
        let shown =
            Command::new("ls").args(["-lRn", "--time-style=+%s.%N"]).arg(at).output().unwrap();
        String::from_utf8(shown.stdout).unwrap().lines().map(str::to_string).collect()
    };
    let is_same = |before: &[String]| {
        let after = listed(&at);
        let other = before.iter().zip(&after).find(|(before, after)| before != after);
        assert_eq!((other, after.len()), (None, before.len()));
    };
    fs::File::open(at.join("a")).unwrap().sync_all().unwrap();
    let before = listed(&at);
    assert_eq!(before.iter().filter(|line| line.starts_with('-')).count(), 504);

    // Raw page writes are rejected on a volume that holds files.
    let printed = fail(&["write", "1", "mine", "--dir", text(&up.directory)]);
    assert!(printed.contains("the volume holds files"), "{printed}");
    // After a takeover, the fenced mount fails all operations.
    let other = directory("mounted-again");
    let arguments = ["mount", text(&other), "--dir", text(&up.directory), "--take-over"];
    assert!(fail(&arguments[..4]).contains("already mounted"));
    let again = Mounted::run(&arguments, &other);
    wait_until("the first has lost its files", || fs::write(at.join("lost"), "x").is_err());
    assert!(fs::read(at.join("file")).is_err());
    assert!(fail(&["umount", text(&at)]).contains("fenced by another writer"));
    assert!(!mounted.process.0.wait().unwrap().success());
    again.unmount();
    let printed = fail(&["write", "1", "mine", "--dir", text(&up.directory)]);
    assert!(printed.contains("the volume holds files"), "{printed}");
    let mut mounted = Mounted::new(&up, &at);
    is_same(&before);
    mounted.process.0.kill().unwrap();
    mounted.process.0.wait().unwrap();
    wait_until("what was mounted is dead", || fs::read_dir(&at).is_err());
    let mounted = Mounted::new(&up, &at);
    is_same(&before);
    fs::remove_dir_all(at.join("a")).unwrap();
    mounted.unmount();
    let mounted = Mounted::new(&up, &at);
    assert!(!at.join("a").exists() && at.join("file").exists());

    // Without a write quorum, syncs wait, including `O_DSYNC` writes. Cached data stays readable,
    // however many writes wait.
    let file = up.file();
    let zone = [0, 1, 2].map(|node: usize| file.nodes[node].pid);
    zone.into_iter().for_each(|node| signal("-STOP", node));
    let late: Vec<PathBuf> = (0..40).map(|index| at.join(format!("late-{index}"))).collect();
    let syncing = late.iter().cloned().map(|late| {
        std::thread::spawn(move || {
            let flags = i32::try_from(rustix::fs::OFlags::DSYNC.bits()).unwrap();
            let mut file = fs::OpenOptions::new();
            let mut file = file.create(true).write(true).custom_flags(flags).open(late).unwrap();
            file.write_all(b"late").unwrap();
        })
    });
    let syncing: Vec<_> = syncing.collect();
    // Read in a subprocess: a hung file system would block this process even while it panics.
    let read = || Command::new("timeout").args(["5", "cat"]).args(&late).output().unwrap();
    let mut tries = std::iter::repeat_with(read).map(|read| read.stdout).take(20);
    let can_read = tries.any(|read| read == b"late".repeat(late.len()));
    let are_waiting = syncing.iter().all(|syncing| !syncing.is_finished());
    zone.into_iter().for_each(|node| signal("-CONT", node));
    assert!(can_read && are_waiting);
    syncing.into_iter().for_each(|syncing| syncing.join().unwrap());
    let used = fs::File::open(at.join("file")).unwrap();
    assert!(fail(&["umount", text(&at)]).contains("it is in use"));
    drop(used);
    // The cluster stops only when everything is durable, synced or not.
    fs::write(at.join("last"), "last").unwrap();
    let home = up.directory.clone();
    up.down();
    assert!({ mounted }.process.0.wait().unwrap().success());
    let up = Up::start_with_standby(&home);
    let mounted = Mounted::new(&up, &at);
    assert_eq!(fs::read_to_string(at.join("last")).unwrap(), "last");
    mounted.unmount();
    up.down();
}

/// PostgreSQL runs without full-page writes, so it could not repair a torn page. The kernel's page
/// cache would split some writes in two.
#[test]
#[ignore = "system: needs FUSE"]
fn a_kill_never_tears_a_write() {
    /// Parts of three blocks.
    const BYTES: usize = 2 * 8192;
    const OFFSET: u64 = 3200;
    require::fuse();
    let up = Up::start_with_standby(&directory("mount-torn"));
    let at = directory("torn");
    let mut mounted = Mounted::new(&up, &at);
    for _ in 0..10 {
        let file = fs::File::create(at.join("file")).unwrap();
        let write = |count: u64| file.write_all_at(&count.to_le_bytes().repeat(BYTES / 8), OFFSET);
        write(1).and_then(|()| file.sync_all()).unwrap();
        let count = AtomicU64::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| while write(count.fetch_add(1, Ordering::Relaxed)).is_ok() {});
            wait_until("it writes", || count.load(Ordering::Relaxed) > 300);
            mounted.process.0.kill().unwrap();
        });
        mounted.process.0.wait().unwrap();
        mounted = Mounted::new(&up, &at);
        let mut found = vec![0; BYTES];
        fs::File::open(at.join("file")).unwrap().read_exact_at(&mut found, OFFSET).unwrap();
        assert!(found[..8] != [0; 8] && found == found[..8].repeat(BYTES / 8), "it is torn");
    }
    mounted.unmount();
    up.down();
}

#[test]
#[ignore = "system: needs FUSE and root"]
fn mount_refuses_to_hide_or_overwrite_data() {
    require::root();
    require::fuse();
    let up = Up::start(&directory("mount-over"));
    let home = text(&up.directory).to_string();
    let full = directory("full");
    fs::create_dir_all(&full).unwrap();
    fs::write(full.join("file"), "mine").unwrap();
    let printed = fail(&["mount", text(&full), "--dir", &home]);
    assert!(printed.contains("the directory is not empty"), "{printed}");
    let epoch = || up.status()["writer"]["epoch"].clone();
    let before = epoch();
    let printed = fail(&["mount", "/proc/nowhere", "--dir", &home]);
    assert!(printed.contains("choose another directory"), "{printed}");
    // The files of another volume.
    let (other, taken) = (Up::start(&directory("mount-other")), directory("taken"));
    let mounted = Mounted::new(&other, &taken);
    let printed = fail(&["mount", text(&taken), "--dir", &home]);
    assert!(printed.contains("is already mounted there. Hint: unmount it"), "{printed}");
    mounted.unmount();
    other.down();
    assert_eq!(epoch(), before);
    // Simulate a kernel without the `fuse` module.
    let without = "mount --bind /dev/null /dev/fuse && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", without, "sh", PROGRAM]);
    command.args(["mount", text(&directory("nowhere")), "--dir", &home]);
    let printed = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(printed.contains("requires the `fuse` kernel module"), "{printed}");
    up.down();

    // Simulate a user who may not open the device.
    let closed = "mount -t tmpfs none /dev && install -m 0 /proc/version /dev/fuse && \
                      exec setpriv --bounding-set=-all --inh-caps=-all \"$@\"";
    let up = Up::start(&directory("mount-closed"));
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", closed, "sh", PROGRAM]);
    command.args(["mount", text(&directory("nowhere")), "--dir", text(&up.directory)]);
    let printed = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(printed.contains("Permission denied") && printed.contains("`fuse3`"), "{printed}");
    up.down();

    let up = Up::start(&directory("mount-pages"));
    let home = text(&up.directory).to_string();
    succeed(&["write", "7", "mine", "--dir", &home]);
    // A refused mount must not fence the active writer.
    let epoch = || up.status()["writer"]["epoch"].clone();
    let before = epoch();
    assert!(!before.is_null());
    let printed = fail(&["mount", text(&directory("free")), "--dir", &home]);
    assert!(printed.contains("holds data that is not a file system"), "{printed}");
    assert_eq!(epoch(), before);
    up.down();
    let printed = fail(&["umount", text(&full)]);
    assert!(printed.contains("no volume is mounted"), "{printed}");
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_mount_survives_a_cluster_restart() {
    require::fuse();
    // The writer of the cluster neither takes the volume, nor keeps the cluster from starting.
    for start in [Up::start, Up::start_with_standby] {
        let home = directory("mount-outlives");
        let up = start(&home);
        let at = directory("outliving");
        let mounted = Mounted::new(&up, &at);
        fs::write(at.join("first"), "first").unwrap();
        drop(up);
        let up = start(&home);
        let mut file = fs::File::create(at.join("second")).unwrap();
        file.write_all(b"second").unwrap();
        file.sync_all().unwrap();
        drop(file);
        assert_eq!(fs::read_to_string(at.join("first")).unwrap(), "first");
        mounted.unmount();
        up.down();
    }
}

/// A mount that was frozen sees waiting reads before it learns that it was fenced.
#[test]
#[ignore = "system: needs FUSE"]
fn a_strict_read_is_never_answered_from_the_cache_alone() {
    require::fuse();
    let up = Up::start(&directory("mount-strict"));
    let (home, at, next) = (text(&up.directory), directory("strict"), directory("strict-next"));
    let first = Mounted::run(&["mount", text(&at), "--strict", "--dir", home], &at);
    fs::write(at.join("file"), "old").unwrap();
    let file = fs::File::open(at.join("file")).unwrap();
    file.sync_all().unwrap();
    // Returns whether the read waited for the `frozen` processes, and its result.
    let read = |frozen: &[Option<u32>]| {
        std::thread::scope(|scope| {
            let reading = scope.spawn(|| file.read_at(&mut [0; 3], 0));
            std::thread::sleep(std::time::Duration::from_millis(300));
            let has_waited = !reading.is_finished();
            frozen.iter().for_each(|process| signal("-CONT", *process));
            (has_waited, reading.join().unwrap().map_err(|error| error.raw_os_error()))
        })
    };
    let nodes: Vec<_> = up.file().nodes[..4].iter().map(|node| node.pid).collect();
    nodes.iter().for_each(|node| signal("-STOP", *node));
    assert_eq!(read(&nodes), (true, Ok(3)));
    let process = Some(first.process.0.id());
    signal("-STOP", process);
    let second = Mounted::run(&["mount", text(&next), "--take-over", "--dir", home], &next);
    fs::write(next.join("file"), "new").unwrap();
    assert_eq!(read(&[process]), (true, Err(Some(rustix::io::Errno::IO.raw_os_error()))));
    drop(file);
    assert!(fail(&["umount", text(&at)]).contains("fenced by another writer"));
    second.unmount();
    up.down();
}
