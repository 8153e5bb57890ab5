//! A storage node on a real copy-on-write file system that fills up.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_core::id::{PageId, Position};
use quorate_trials::launcher::Cluster;
use quorate_volume::client::Client;
use quorate_volume::volume::PageImage;
use quorate_wire::consistency::Consistency;

use crate::support::{PROGRAM, TIMEOUT, directory, require, text, wait_until};

/// A btrfs file system on a loop device, unmounted on drop.
struct Btrfs(PathBuf);

impl Btrfs {
    fn mount(image: &Path, at: &Path) -> Result<Self, String> {
        File::create(image).unwrap().set_len(160 << 20).unwrap();
        run("mkfs.btrfs", &["-q", text(image)])?;
        run("mount", &["-o", "loop", text(image), text(at)])?;
        Ok(Self(at.to_path_buf()))
    }

    /// Appends to a file until no space is left.
    fn fill(&self) {
        let mut options = File::options();
        let mut filler = options.create(true).append(true).open(self.0.join("filler")).unwrap();
        // A sync releases space that was reserved but not needed.
        for chunk in [1 << 20, 4096, 4096] {
            while filler.write_all(&vec![0xa5; chunk]).is_ok() {}
            let _ = rustix::fs::syncfs(&filler);
        }
    }

    fn free(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for Btrfs {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", text(&self.0)]);
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    match Command::new(program).args(arguments).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr))),
        Err(error) => Err(format!("{program}: {error}")),
    }
}

fn image(page: u64) -> PageImage {
    PageImage { page: PageId::new(page), bytes: format!("page {page}").into_bytes() }
}

/// On btrfs, overwriting a preallocated block needs new space, so any write can fail.
#[test]
#[ignore = "long: needs root, a loop device and btrfs"]
fn a_node_on_a_full_btrfs_stays_up_and_resumes() {
    require::root();
    require::program("mkfs.btrfs");
    let root = directory("btrfs");
    let mut cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &root.join("data")).unwrap();
    let node = Position::new(0).unwrap();
    let (home, moved) = (cluster.node_directory(node), root.join("moved"));
    cluster.kill(node).unwrap();
    fs::rename(&home, &moved).unwrap();
    fs::create_dir(&home).unwrap();
    let disk = Btrfs::mount(&root.join("disk"), &home).unwrap();
    run("cp", &["-a", text(&moved.join(".")), text(&home)]).unwrap();
    cluster.restart(node).unwrap();
    let mut client = Client::connect(cluster.writer_address(), &cluster.access(), TIMEOUT).unwrap();
    let mut last = client.write_now(&[image(0)]).unwrap().cpl;
    cluster.wait_complete(last, TIMEOUT).unwrap();

    let mut pages = 1;
    wait_until("the node reports a full disk", || {
        disk.fill();
        last = client.write_now(&[image(pages)]).unwrap().cpl;
        pages += 1;
        cluster.status(node).unwrap().is_full
    });
    cluster.check_alive().unwrap();

    disk.free();
    cluster.wait_complete(last, TIMEOUT).unwrap();
    wait_until("the node has space", || !cluster.status(node).unwrap().is_full);
    // The log replays without damage, and the node counts in a write quorum again.
    let status = cluster.restart(node).unwrap();
    assert!(!status.impaired && status.scl.lsn() >= last, "{status:?}");
    for other in [4, 5] {
        cluster.kill(Position::new(other).unwrap()).unwrap();
    }
    client.write_now(&[image(pages)]).unwrap();
    for page in 0..=pages {
        let version = client.read_now(PageId::new(page), Consistency::Strict).unwrap();
        assert_eq!(version.bytes, image(page).bytes);
    }
    drop((cluster, disk));
    fs::remove_dir_all(root).unwrap();
}
