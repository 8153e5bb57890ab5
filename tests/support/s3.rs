//! A SeaweedFS server with one bucket, on loopback.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use quorate_backup::repository::Repository;
use quorate_backup::settings::BackupSettings;

use super::{Process, directory, signal, skip, text, wait_long_until};

pub(crate) const ACCESS_KEY: &str = "test-access-key";
pub(crate) const SECRET_KEY: &str = "test-secret-key";

pub(crate) struct S3 {
    process: Process,
    pub(crate) endpoint: String,
    /// A file with the access key.
    pub(crate) credentials: PathBuf,
    /// A file with an encryption key.
    pub(crate) key: PathBuf,
}

impl S3 {
    /// Starts a server with the bucket `backups`, or reports a skip.
    pub(crate) fn start(name: &str) -> Option<Self> {
        // Each server gets an address of its own, where its ports are free. The ports differ too,
        // because SeaweedFS names its Unix sockets in /tmp after them.
        static COUNT: AtomicU8 = AtomicU8::new(1);
        let process = u16::try_from(std::process::id() % 128).unwrap();
        let count = u16::from(COUNT.fetch_add(1, Ordering::Relaxed));
        let host = format!("127.77.{process}.{count}");
        let [master, volume, filer, s3] =
            [0, 1, 2, 3].map(|n| 10_000 + process * 64 + count * 4 + n);
        let home = directory(name);
        let file = |name: &str, contents: String| {
            fs::write(home.join(name), contents).unwrap();
            home.join(name)
        };
        let keys = serde_json::json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
        let identity =
            serde_json::json!({"name": "test", "credentials": keys, "actions": ["Admin"]});
        file("s3.json", serde_json::json!({"identities": [identity]}).to_string());
        let log = File::create(home.join("log")).unwrap();
        let spawned = Command::new("weed")
            .current_dir(&home)
            .args(["server", "-dir=.", &format!("-ip={host}"), &format!("-ip.bind={host}")])
            .args([format!("-master.port={master}"), format!("-volume.port={volume}")])
            .args([format!("-filer.port={filer}"), format!("-s3.port={s3}")])
            .args(["-master.peers=none", "-master.telemetry=false", "-volume.max=0"])
            .args(["-master.volumeSizeLimitMB=1024", "-filer.localSocket=filer.socket"])
            .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.socket"])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        let Ok(child) = spawned else {
            skip(name, "it needs `weed`, from conda-forge's package seaweedfs");
            return None;
        };
        let server = Self {
            process: Process(child),
            endpoint: format!("http://{host}:{s3}"),
            credentials: file("credentials", credentials(SECRET_KEY)),
            key: file("key", "0123456789abcdef".repeat(4)),
        };
        wait_long_until("the bucket accepts objects", || {
            create_bucket(&host, filer);
            Repository::check(&server.settings("probe"), None).is_ok()
        });
        Some(server)
    }

    fn settings(&self, prefix: &str) -> BackupSettings {
        BackupSettings {
            endpoint: Some(self.endpoint.parse().unwrap()),
            credentials_file: Some(self.credentials.clone()),
            ..BackupSettings::new(format!("s3://backups/{prefix}").parse().unwrap())
        }
    }

    /// Returns the flags for an encrypted repository: those of `quorate up` with the `prefix`
    /// `backup-`, and otherwise those of `quorate backup`.
    pub(crate) fn flags(&self, prefix: &str) -> Vec<String> {
        let flag = |name, value: &str| format!("--{prefix}{name}={value}");
        let path = |name, path: &Path| flag(name, text(path));
        let endpoint = flag("endpoint", &self.endpoint);
        vec![endpoint, path("credentials-file", &self.credentials), path("key-file", &self.key)]
    }

    /// Makes the server stop responding, or respond again. Connections stay open meanwhile.
    pub(crate) fn freeze(&self, is_frozen: bool) {
        signal(if is_frozen { "-STOP" } else { "-CONT" }, Some(self.process.0.id()));
    }
}

/// Returns the contents of a credentials file.
pub(crate) fn credentials(secret: &str) -> String {
    format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={secret}\n")
}

/// A bucket is a directory of the filer.
fn create_bucket(host: &str, filer: u16) {
    if let Ok(mut stream) = TcpStream::connect((host, filer)) {
        let _ = stream.write_all(b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
        let _ = stream.read_to_end(&mut Vec::new());
    }
}
