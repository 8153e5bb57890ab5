//! Invalid frames, logs and configuration files, and full disks. Each must be reported with its
//! cause and remedy, affect nothing else, and lose no data.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_core::id::{PageId, Position};
use quorate_runtime::env::Stream;
use quorate_runtime::tls::Transport;
use quorate_store::format;
use quorate_trials::bench::full::SmallDisk;
use quorate_trials::launcher::Cluster;
use quorate_volume::status::Blocking;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig};
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::{self, Decoded, Envelope, HelloRefusal};

use crate::support::{PROGRAM, TIMEOUT, require, succeed, text, unused_path, wait_until};

fn first() -> Position {
    Position::new(0).unwrap()
}

fn open(cluster: &Cluster) -> Volume {
    let segments = vec![cluster.addresses().to_vec()];
    let config = VolumeConfig::new(cluster.access(), segments, TIMEOUT);
    Volume::open(config).unwrap()
}

fn write(volume: &Volume, page: u64, bytes: &[u8]) {
    let image = PageImage { page: PageId::new(page), bytes: bytes.to_vec() };
    volume.write(vec![image]).unwrap().wait(TIMEOUT).unwrap();
}

fn read(volume: &Volume, page: u64) -> Vec<u8> {
    let asked = volume.read(PageId::new(page), Consistency::Strict).unwrap();
    asked.wait(TIMEOUT).unwrap().bytes
}

/// Runs a command that must fail without a panic, and returns its stderr.
fn fail(arguments: &[&str]) -> String {
    let output = Command::new(PROGRAM).args(arguments).stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(!printed.contains("panicked"), "{printed}");
    printed
}

/// Returns the CRC-32C of `bytes`, bit by bit.
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |sum: u32, _| (sum >> 1) ^ (0x82f6_3b78 & 0u32.wrapping_sub(sum & 1));
    !bytes.iter().fold(!0, |sum, byte| (0..8).fold(sum ^ u32::from(*byte), step))
}

/// Sends `bytes` to `address`, and returns the response up to the end of the connection.
fn send(address: SocketAddr, transport: &Transport, bytes: &[u8]) -> Vec<u8> {
    let mut stream = Blocking::connect(address, transport, TIMEOUT).unwrap();
    // The other end may hang up before it has everything.
    let _ = stream.write(&[bytes]);
    let mut printed = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        printed.extend(&buffer[..count]);
    }
    printed
}

#[test]
fn invalid_frames_close_only_their_connection() {
    let directory = unused_path("bad-input-frames");
    let cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &directory).unwrap();
    let file = quorate_volume::cluster_file::ClusterFile::load(&directory).unwrap().unwrap();
    let mut client =
        quorate_volume::client::Client::connect(file.writer.address, &cluster.access(), TIMEOUT)
            .unwrap();
    let image = PageImage { page: PageId::new(1), bytes: b"kept".to_vec() };
    client.write_now(&[image]).unwrap();
    let whole = wire::encode(&Envelope::StatusRequest, &[]).unwrap();
    let changed = |at: usize, to: &[u8]| {
        let mut bytes = whole.clone();
        bytes[at..at + to.len()].copy_from_slice(to);
        bytes
    };
    let (secure, plain) = (&cluster.access().transport, &Transport::Plain);
    for address in [cluster.addresses()[0], file.writer.address] {
        // Another protocol, a flipped bit, lengths above all bounds, and a message before a hello.
        let oversized = u32::MAX.to_le_bytes();
        let cases = [
            b"GET / HTTP/1.1\r\nHost: quorate\r\n\r\n".to_vec(),
            changed(16, &[whole[16] ^ 1]),
            changed(8, &oversized),
            changed(12, &oversized),
            whole.clone(),
        ];
        for bytes in cases {
            assert_eq!(send(address, secure, &bytes), b"", "{bytes:?}");
            // Without TLS, a peer that appears to speak this protocol is told that TLS is needed.
            let printed = send(address, plain, &bytes);
            if !bytes.starts_with(b"QRT") {
                assert_eq!(printed, b"", "{bytes:?}");
                continue;
            }
            let Ok(Decoded::Frame { frame, .. }) = wire::decode(&printed) else {
                panic!("{printed:?}")
            };
            assert_eq!(frame.envelope, Envelope::Refused(HelloRefusal::NeedsTls));
        }
        // A peer of another version gets a refusal, whose frame header carries this version.
        let printed = send(address, secure, &changed(4, &[99, 0]));
        let Ok(Decoded::Frame { frame, .. }) = wire::decode(&printed) else {
            panic!("{printed:?}")
        };
        assert_eq!(frame.envelope, Envelope::Refused(HelloRefusal::OtherVersion));
        // An incomplete frame does not block other connections.
        let mut half = Blocking::connect(address, secure, TIMEOUT).unwrap();
        half.write(&[&whole[..whole.len() - 1]]).unwrap();
        let version = client.read_now(PageId::new(1), Consistency::Strict).unwrap();
        assert_eq!(version.bytes, b"kept");
    }
    assert!(cluster.positions().all(|position| cluster.status(position).is_ok()));
}

/// A log of another version and a file that is not a log are rejected and left unchanged. A log
/// that lost acknowledged records is set aside, and its segment does not vote until its peers have
/// repaired it.
#[test]
fn invalid_logs_are_rejected_or_repaired() {
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &unused_path("bad-input-logs")).unwrap();
    let volume = open(&cluster);
    let log = cluster.node_directory(first()).join("segment.000000.log");
    let notes = |bytes: &[u8]| bytes.len() - usize::try_from(format::SLOTS_BYTES).unwrap();
    let noted = || {
        let bytes = fs::read(&log).unwrap();
        bytes[notes(&bytes)..].to_vec()
    };
    // Short pages are sent and stored uncompressed.
    write(&volume, 1, &[7; 1024]);
    cluster.wait_level(volume.vdl(), TIMEOUT).unwrap();
    let before = noted();
    write(&volume, 2, &[8; 1024]);
    cluster.wait_level(volume.vdl(), TIMEOUT).unwrap();
    // An idle segment writes a durability marker at the end of the file.
    wait_until("a durability marker is written", || noted() != before);
    cluster.kill(first()).unwrap();
    let right = fs::read(&log).unwrap();
    let mut other_version = right.clone();
    other_version[8..12].copy_from_slice(&99u32.to_le_bytes());
    let sum = crc32c(&other_version[..12]);
    other_version[12..16].copy_from_slice(&sum.to_le_bytes());
    // Behind the header, in front of the first page.
    let page = right.windows(64).position(|window| window.iter().all(|byte| *byte == 7)).unwrap();
    let mut cut = right.clone();
    // The durability markers distinguish this from a write that was torn by a crash.
    cut[page..notes(&right)].fill(0);
    let cases: [(&str, &[u8], &str, &str); 3] = [
        ("of another version", &other_version, "version 99", "Run the version of Quorate"),
        ("cut to nothing", &[], "log", "the other copies"),
        ("text", b"This is a text and not the log of any segment.\n", "log", "the other copies"),
    ];
    for (name, bytes, cause, remedy) in cases {
        fs::write(&log, bytes).unwrap();
        let printed = cluster.restart(first()).unwrap_err().to_string();
        assert!(printed.contains(cause) && printed.contains(remedy), "{name}: {printed}");
        assert!(!printed.contains("panicked"), "{name}: {printed}");
        assert_eq!(fs::read(&log).unwrap(), bytes, "{name}");
        write(&volume, 3, name.as_bytes());
    }
    fs::write(&log, &cut).unwrap();
    cluster.restart(first()).unwrap();
    let aside = cluster.node_directory(first()).join("damaged-1.segment.000000.log");
    assert_eq!(fs::read(aside).unwrap(), cut);
    wait_until("it is repaired", || !cluster.status(first()).unwrap().impaired);
    assert_eq!(read(&volume, 1), [7; 1024]);
    assert_eq!(read(&volume, 3), b"text");
}

#[test]
fn missing_or_invalid_configuration_files_are_named() {
    let directory = unused_path("bad-input-configurations");
    fs::create_dir_all(&directory).unwrap();
    let path = |name: &str| directory.join(name).to_str().unwrap().to_string();
    for kind in ["node", "writer"] {
        let missing = path("missing.toml");
        let printed = fail(&[kind, "--config", &missing]);
        assert!(printed.contains(&missing) && printed.contains("No such file"), "{printed}");
        let wrong = path("wrong.toml");
        fs::write(&wrong, "volume = [unclosed").unwrap();
        let printed = fail(&[kind, "--config", &wrong]);
        assert!(printed.contains("wrong.toml") && printed.contains("line 1"), "{printed}");
        fs::write(&wrong, "").unwrap();
        let printed = fail(&[kind, "--config", &wrong]);
        assert!(printed.contains("wrong.toml") && printed.contains("volume"), "{printed}");
        let printed = fail(&[kind, "--config", directory.to_str().unwrap()]);
        assert!(printed.contains("directory"), "{printed}");
    }
}

#[test]
fn a_missing_certificate_file_is_named() {
    let directory = unused_path("bad-input-uncertified");
    fs::create_dir_all(&directory).unwrap();
    let config = directory.join("writer.toml");
    let segments = [1, 2, 3, 4, 5, 6].map(|port| format!("\"127.0.0.1:{port}\"")).join(", ");
    let own = format!(
        "volume = \"f00d\"\nlisten = \"127.0.0.1:0\"\ncertificates = \"{0}\"\n\
         segments = [[{segments}]]\n",
        directory.display()
    );
    for more in [String::new(), format!("[mount]\nat = \"{}/files\"\n", directory.display())] {
        fs::write(&config, own.clone() + &more).unwrap();
        let printed = fail(&["writer", "--config", config.to_str().unwrap()]);
        assert!(printed.contains("ca.pem: ") && printed.contains("quorate certify"), "{printed}");
    }
}

#[test]
fn commands_without_a_cluster_suggest_starting_one() {
    let nowhere = unused_path("bad-input-nowhere");
    let dir = nowhere.to_str().unwrap();
    for command in [&["read", "1"][..], &["write", "1", "text"], &["status"], &["cat"]] {
        let printed = fail(&[command, &["--dir", dir]].concat());
        assert!(
            printed.contains("there is no cluster") && printed.contains(" up --dir"),
            "{printed}"
        );
        assert!(!nowhere.exists(), "{command:?} makes a directory");
    }
    let output = Command::new(PROGRAM).args(["down", "--dir", dir]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && printed.contains("no cluster is running"), "{printed}");
}

/// The node reports the condition and keeps answering. It catches up when space is available.
#[test]
#[ignore = "system: needs root"]
fn a_full_disk_stalls_one_node_and_loses_nothing() {
    let directory = unused_path("bad-input-full");
    require::root();
    let disk = SmallDisk::mount(&directory.join("a1"), 6 << 20).unwrap();
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &directory).unwrap();
    let volume = open(&cluster);
    let mut pages = 0;
    let is_full = |cluster: &Cluster| cluster.status(first()).unwrap().is_full;
    wait_until("the disk is full", || {
        let next = pages..pages + 64;
        let under_way: Vec<_> = next
            .map(|page: u64| {
                let bytes = page.to_le_bytes().repeat(1000);
                let image = PageImage { page: PageId::new(page % 1000), bytes };
                volume.write(vec![image]).unwrap()
            })
            .collect();
        for commit in under_way {
            commit.wait(TIMEOUT).unwrap();
        }
        pages += 64;
        is_full(&cluster)
    });
    disk.resize(512 << 20).unwrap();
    wait_until("there is space", || !is_full(&cluster));
    cluster.check_alive().unwrap();
    write(&volume, 5000, b"after");
    cluster.wait_level(volume.vdl(), TIMEOUT).unwrap();
    for page in pages.saturating_sub(1000)..pages {
        assert_eq!(read(&volume, page % 1000), page.to_le_bytes().repeat(1000));
    }
    drop((volume, cluster));
}

/// Failing to store a group's addresses must not stop the node.
#[test]
#[ignore = "system: needs root"]
fn a_node_with_a_full_disk_stores_addresses_later() {
    let directory = unused_path("bad-input-full-book");
    require::root();
    let _disk = SmallDisk::mount(&directory.join("a1"), 32 << 20).unwrap();
    let cluster = Cluster::start_growing(PROGRAM.as_ref(), &directory, 16).unwrap();
    let volume = open(&cluster);
    write(&volume, 0, b"before");
    let [ballast, book] = ["ballast", "addresses-g1.book"].map(|it| directory.join("a1").join(it));
    fs::write(&ballast, vec![1; 32 << 20]).unwrap_err();
    write(&volume, 16, b"in another group");
    // The node learns of the new group before it receives the next write.
    let records = |cluster: &Cluster| cluster.status(first()).unwrap().records;
    let before = records(&cluster);
    write(&volume, 1, b"after");
    wait_until("the node has the write", || records(&cluster) > before);
    assert!(!book.exists());
    fs::remove_file(ballast).unwrap();
    wait_until("the addresses are stored", || book.exists());
    drop((volume, cluster));
}

/// Reads continue, and the writes complete when space is available.
#[test]
#[ignore = "system: needs root"]
fn writes_wait_while_all_disks_are_full() {
    let directory = unused_path("bad-input-all-full");
    let names = ["a1", "a2", "b1", "b2", "c1", "c2"];
    require::root();
    let disks = names.map(|name| SmallDisk::mount(&directory.join(name), 6 << 20).unwrap());
    let cluster = Cluster::start(PROGRAM.as_ref(), &directory).unwrap();
    let volume = open(&cluster);
    write(&volume, 0, b"before");
    // Nothing that could be compressed.
    let bytes = |page: u64| -> Vec<u8> {
        let next = |last: &u64| Some(last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        let numbers = std::iter::successors(Some(page), next).skip(1);
        numbers.map(|number| number.to_be_bytes()[0]).take(8192).collect()
    };
    let images = (1..1200).map(|page| PageImage { page: PageId::new(page), bytes: bytes(page) });
    let commits: Vec<_> = images.map(|image| volume.write(vec![image]).unwrap()).collect();
    // Include the node's log in a failure, because it disappears with the disk.
    let printed =
        |position| fs::read_to_string(cluster.node_directory(position).join("messages.txt"));
    let status =
        |it| cluster.status(it).unwrap_or_else(|error| panic!("{error}: {:?}", printed(it)));
    let statuses = || Position::first(names.len()).map(status);
    wait_until("all disks are full", || statuses().all(|status| status.is_full));
    assert_eq!(read(&volume, 0), b"before");
    for disk in &disks {
        disk.resize(512 << 20).unwrap();
    }
    for commit in commits {
        commit.wait(TIMEOUT).unwrap();
    }
    wait_until("there is space", || statuses().all(|status| !status.is_full));
    assert_eq!(read(&volume, 1199), bytes(1199));
    drop((volume, cluster));
}

#[test]
fn a_file_in_place_of_the_directory_is_not_overwritten() {
    let directory = unused_path("bad-input-file");
    fs::create_dir_all(directory.parent().unwrap()).unwrap();
    fs::write(&directory, b"kept").unwrap();
    let printed = fail(&["up", "--dir", directory.to_str().unwrap()]);
    assert!(printed.contains("directory"), "{printed}");
    assert_eq!(fs::read(&directory).unwrap(), b"kept");
    fs::remove_file(&directory).unwrap();
}

/// Unusable certificates would go unnoticed until the next restart.
#[test]
fn certify_does_not_replace_valid_certificates_with_unusable_ones() {
    let home = unused_path("bad-input-recertified");
    let (old, new) = (home.join("old"), home.join("new"));
    let certify = |volume, folder| ["certify", "--volume", volume, "--into", text(folder)];
    let read = |folder: &Path, name| fs::read_to_string(folder.join(name)).unwrap();
    succeed(&certify("f00d", &old));
    succeed(&certify("f00d", &new));
    let before = read(&old, "node.pem");
    let printed = fail(&certify("beef", &old));
    assert!(
        printed.contains("is a certificate of volume") && printed.contains("f00d"),
        "{printed}"
    );
    assert_eq!(read(&old, "node.pem"), before);

    // The steps of rotating the certificate authority.
    fs::write(old.join("ca.pem"), read(&new, "ca.pem") + &read(&old, "ca.pem")).unwrap();
    succeed(&certify("f00d", &old));
    fs::write(old.join("ca.pem"), read(&new, "ca.pem")).unwrap();
    let before = read(&old, "node.pem");
    let printed = fail(&certify("f00d", &old));
    assert!(printed.contains("ca.key matches no authority in ca.pem"), "{printed}");
    assert_eq!(read(&old, "node.pem"), before);
    fs::copy(new.join("ca.key"), old.join("ca.key")).unwrap();
    succeed(&certify("f00d", &old));
    fs::remove_dir_all(home).unwrap();
}
