//! A volume in memory behind a real mount.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use quorate_core::epoch::VolumeEpoch;
use quorate_wire::config::VolumeId;
use rustix::fs::{XattrFlags, fallocate, getxattr, listxattr, removexattr, setxattr};
use rustix::process::Signal;

use super::*;
use crate::fuse::{KernelCache, Users};
use crate::mounting::{self, MountOptions, Mounting};

/// A mount with one relation file of eight pages of ones, none of which is cached.
struct Mount {
    mounting: Mounting<Memory>,
    memory: Memory,
    home: PathBuf,
    file: PathBuf,
}

impl Mount {
    fn new(name: &str, users: Users) -> Self {
        Self::with(name, users, Reads::Snapshot, KernelCache::Nothing)
    }

    fn with(name: &str, users: Users, reads: Reads, keeping: KernelCache) -> Self {
        mounting::check().unwrap();
        let home = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        let (memory, at) = (Memory::default(), home.join("files"));
        let options = MountOptions {
            volume: VolumeId::new(1),
            at: at.clone(),
            cache_bytes: 1 << 20,
            syncs: Syncs::All,
            reads,
            keeping,
            owner: mounting::owner(&at),
            users,
        };
        let mounting = Mounting::over(memory.clone(), VolumeEpoch::ZERO, &options).unwrap();
        std::os::unix::fs::symlink("/bin/dd", home.join("postgres")).unwrap();
        fs::create_dir_all(at.join("base/5")).unwrap();
        let mount = Self { mounting, memory, home, file: at.join("base/5/16384") };
        fs::write(&mount.file, vec![1; 8 * BLOCK_BYTES]).unwrap();
        mount.files().evict(mount.id());
        if users == Users::Server {
            mount.files().expect_standard_pages();
        }
        mount
    }

    fn files(&self) -> &Files<Memory> {
        self.mounting.files()
    }

    fn id(&self) -> PageId {
        self.files().look(|tree| tree.resolve("base/5/16384")).unwrap()
    }

    /// Starts `dd` under the name of a server's process. `FILE` stands for the relation file.
    fn backend(&self, arguments: &str) -> Child {
        let arguments = arguments.split(' ').map(|it| it.replace("FILE", "files/base/5/16384"));
        let mut command = Command::new(self.home.join("postgres"));
        command.current_dir(&self.home).args(arguments).stderr(Stdio::null()).spawn().unwrap()
    }

    fn first_page(&self) -> String {
        brief(&fs::read(&self.file).unwrap()[..BLOCK_BYTES])
    }

    /// Returns the file system that a recovery would find.
    fn recovered(&self) -> Files<Memory> {
        self.files().sync_all().unwrap();
        let memory = Memory::with(self.memory.log().writes.clone());
        Files::open(memory, 1 << 20, Syncs::All, Ownership::default()).unwrap()
    }

    fn recovered_page(&self) -> String {
        brief(&self.recovered().read(self.id(), 0, BLOCK_BYTES).unwrap())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = mounting::unmount(self.mounting.at());
        let _ = fs::remove_dir_all(&self.home);
    }
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_second_read_of_an_init_file_does_not_leave_the_kernel() {
    let mount = Mount::new("cached", Users::Server);
    let path = mount.file.with_file_name("pg_internal.init");
    fs::write(&path, "catalog").unwrap();
    fs::read(&path).unwrap();
    let reads = mount.files().read_count();
    assert_eq!(fs::read(&path).unwrap(), b"catalog");
    assert_eq!(mount.files().read_count(), reads);
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_mount_without_its_lease_serves_nothing() {
    let mount = Mount::with("lease", Users::Programs, Reads::Leased, KernelCache::Nothing);
    let open = File::open(&mount.file).unwrap();
    let answers = || {
        let listed = fs::read_dir(mount.file.parent().unwrap()).and_then(Iterator::collect);
        let listed: io::Result<Vec<_>> = listed;
        [open.read_at(&mut [0], 0).is_ok(), fs::metadata(&mount.file).is_ok(), listed.is_ok()]
    };
    assert_eq!(answers(), [true; 3]);
    mount.memory.log().is_cut_off = true;
    let deadline = lease_clock() + 10 * LEASE;
    while answers() != [false; 3] {
        assert!(lease_clock() < deadline, "{:?}", answers());
        thread::sleep(RENEW_INTERVAL);
    }
    mount.memory.log().is_cut_off = false;
    assert_eq!(answers(), [true; 3]);
}

#[test]
#[ignore = "system: needs FUSE"]
fn the_kernel_may_write_back_half_a_page() {
    let mount = Mount::with("write-back", Users::Server, Reads::Snapshot, KernelCache::All);
    let write = "if=/dev/zero of=FILE conv=notrunc,fsync bs=4096 count=1";
    assert!(mount.backend(write).wait().unwrap().success());
    assert_eq!(mount.recovered_page(), "4096 x 0, 4096 x 1, ");
}

#[test]
#[ignore = "system: needs FUSE"]
fn half_a_page_from_a_backend_is_refused() {
    let mount = Mount::new("torn", Users::Server);
    let pages = || [mount.first_page(), mount.recovered_page()];
    let write = |bytes| format!("if=/dev/zero of=FILE conv=notrunc bs={bytes} count=1");
    assert!(!mount.backend(&write(4096)).wait().unwrap().success());
    assert_eq!(pages(), ["8192 x 1, "; 2]);
    assert!(mount.backend(&write(8192)).wait().unwrap().success());
    assert_eq!(pages(), ["8192 x 0, "; 2]);
    // An operator's tool does not write whole pages.
    File::options().write(true).open(&mount.file).unwrap().write_all(&[7; 10]).unwrap();
    assert_eq!(pages(), ["10 x 7, 8182 x 0, "; 2]);
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_damaged_page_stops_only_a_server_that_needs_it() {
    let mount = Mount::new("damaged", Users::Server);
    let id = mount.id();
    let pages = mount.files().look(|tree| tree.pages_of(id, 1, 1)).unwrap();
    mount.memory.log().damaged = pages[0];
    let read = |block| mount.backend(&format!("if=FILE of=/dev/null bs=8k count=1 skip={block}"));
    assert!(read(0).wait().unwrap().success());
    assert_eq!(read(1).wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_fenced_mount_accepts_no_write_and_serves_no_new_server() {
    let mount = Mount::new("fenced", Users::Server);
    let file = File::options().read(true).write(true).open(&mount.file).unwrap();
    mount.first_page();
    mount.files().fail(VolumeError::Overtaken { by: VolumeEpoch::ZERO });
    assert!(file.write_all_at(&[2; BLOCK_BYTES], 0).is_err());
    assert!(file.sync_data().is_err());
    assert!(file.read_exact_at(&mut [0; BLOCK_BYTES], 0).is_err());
}

#[test]
#[ignore = "system: needs FUSE"]
fn a_process_that_waits_for_a_quorum_can_be_killed() {
    let mount = Mount::new("killed", Users::Programs);
    mount.memory.set_lag(usize::MAX);
    let mut program = mount.backend("if=/dev/zero of=FILE conv=notrunc,fsync bs=8k count=1");
    while mount.files().pending_syncs().is_empty() {
        thread::sleep(Duration::from_millis(1));
    }
    program.kill().unwrap();
    let has_exited = (0..3000).any(|_| {
        thread::sleep(Duration::from_millis(10));
        program.try_wait().unwrap().is_some()
    });
    mount.memory.set_lag(0);
    program.wait().unwrap();
    assert!(has_exited);
}

#[test]
#[ignore = "system: needs FUSE"]
fn fallocate_allocates_and_frees_blocks() {
    let mount = Mount::new("fallocate", Users::Server);
    let file = File::options().write(true).open(&mount.file).unwrap();
    let blocks = || file.metadata().map(|it| (it.len() >> 13, it.blocks() >> 4)).unwrap();
    mount.first_page();
    fallocate(&file, FallocateFlags::empty(), 0, 100 << 13).unwrap();
    assert_eq!(blocks(), (100, 100));
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 110 << 13).unwrap();
    assert_eq!(blocks(), (100, 110));
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 2, 3 << 13).unwrap();
    assert_eq!(blocks(), (100, 108));
    assert_eq!([mount.first_page(), mount.recovered_page()], ["2 x 1, 8190 x 0, "; 2]);
    assert_eq!(fallocate(&file, FallocateFlags::empty(), 0, 1 << 60), Err(Errno::NOSPC));
    assert_eq!(blocks(), (100, 108));
}

#[test]
#[ignore = "system: needs FUSE"]
fn extended_attributes_are_stored() {
    let mount = Mount::new("xattrs", Users::Programs);
    let (file, mut buffer) = (&mount.file, [0; 64]);
    let set = |name: &str, value: &[u8], flags| setxattr(file, name, value, flags);
    assert_eq!(set("user.a", b"red", XattrFlags::REPLACE), Err(Errno::NODATA));
    set("user.a", b"red", XattrFlags::CREATE).unwrap();
    assert_eq!(set("user.a", b"blue", XattrFlags::CREATE), Err(Errno::EXIST));
    assert_eq!(set("user.a", &[0; 2000], XattrFlags::empty()), Err(Errno::NOSPC));
    set("user.b", b"", XattrFlags::empty()).unwrap();
    assert_eq!(getxattr(file, "user.a", &mut buffer[..2]), Err(Errno::RANGE));
    assert_eq!(getxattr(file, "user.a", &mut buffer[..]).map(|n| &buffer[..n]), Ok(&b"red"[..]));
    let names = listxattr(file, &mut buffer[..]).map(|length| &buffer[..length]);
    assert_eq!(names, Ok(&b"user.a\0user.b\0"[..]));
    removexattr(file, "user.b").unwrap();
    assert_eq!(removexattr(file, "user.b"), Err(Errno::NODATA));

    let stored = mount.recovered().look(|tree| tree.xattrs(mount.id())).unwrap();
    // Later releases must read these bytes.
    let number = |number: u64| number.to_le_bytes();
    let bytes = [&number(1)[..], &number(6), b"user.a", &number(3), b"red"].concat();
    assert_eq!(crate::layout::encode(&stored), Some(bytes));
}

#[test]
#[ignore = "system: needs FUSE"]
fn reads_continue_while_more_writes_wait_than_there_are_threads() {
    struct Arrivals(std::sync::mpsc::Sender<()>);

    impl Gate<Memory> for Arrivals {
        fn before_write(
            &self,
            _: &Files<Memory>,
            _: PageId,
            _: u64,
            _: &[u8],
        ) -> Result<(), Errno> {
            self.0.send(()).map_err(|_| Errno::IO)
        }
    }

    let mount = Mount::new("congested", Users::Programs);
    let paths =
        (0..2 * crate::fuse::THREADS).map(|number| mount.home.join(format!("files/{number}")));
    let paths = Vec::from_iter(paths);
    let files = Vec::from_iter(paths.iter().map(|path| File::create(path).unwrap()));
    let batch = vec![1; BATCH_PAGES * BLOCK_BYTES];
    fs::write(&mount.file, &batch).unwrap();
    mount.memory.set_lag(usize::MAX);
    while !mount.files().journal.is_full() {
        assert_eq!(mount.files().write(mount.id(), 0, &batch), Ok(batch.len()));
    }
    let (sender, arrivals) = std::sync::mpsc::channel();
    let _gate = mount.files().install(Arrivals(sender));
    let read = thread::scope(|scope| {
        for mut file in &files {
            scope.spawn(move || file.write_all(b"waited").unwrap());
        }
        let are_waiting =
            files.iter().all(|_| arrivals.recv_timeout(Duration::from_secs(20)).is_ok());
        let read = are_waiting.then(|| mount.first_page());
        mount.memory.set_lag(0);
        read
    });
    assert_eq!(read.as_deref(), Some("8192 x 1, "));
    assert!(paths.iter().all(|path| fs::read(path).unwrap() == b"waited"));
}
