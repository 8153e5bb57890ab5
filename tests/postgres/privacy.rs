//! What another user of the machine can read, and where a cluster's secrets end up.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::cluster::Up;
use crate::support::postgres::{active_writer, query, query_replica, reserved_ports};
use crate::support::{PROGRAM, require, text};

const NOBODY: &str = "setpriv --reuid=nobody --regid=nogroup --clear-groups";

const PASSWORD: &str = "the-superusers-password";
const KEY: &str = "0f1e2d3c4b5a69788796a5b4c3d2e1f00f1e2d3c4b5a69788796a5b4c3d2e1f0";

fn shell(script: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

fn start(home: &Path, umask: &str, options: &[&str]) -> Up {
    let mut command = Command::new("sh");
    command.args(["-c", r#"umask "$0" && exec "$@""#, umask, PROGRAM, "up", "--json"]);
    command.args(["--dir", text(home)]).args(reserved_ports()).args(options);
    Up::spawn(home, command)
}

/// Returns the files that `nobody` can read, and the sockets to which it can connect, if it knows
/// their names.
fn exposed(directory: &Path) -> String {
    let test = r#"for it; do [ -f "$it" -a -r "$it" -o -S "$it" -a -w "$it" ] && echo "$it"; done"#;
    shell(&format!("find {} -exec {NOBODY} sh -c '{test}' sh {{}} +", text(directory)))
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn other_users_read_nothing_under_any_umask() {
    require::root();
    require::postgres();
    // Unlike the usual directory of a test, every user can reach this one.
    let temporary = tempfile::tempdir().unwrap();
    let [home, backup, key] = ["cluster", "backup", "key"].map(|name| temporary.path().join(name));
    for directory in [temporary.path(), &home, &backup] {
        fs::create_dir_all(directory).unwrap();
        fs::set_permissions(directory, PermissionsExt::from_mode(0o755)).unwrap();
    }
    fs::write(&key, KEY).unwrap();
    // With this file, the directory is not Quorate's own.
    let notes = home.join("notes");
    for (path, contents) in [(&notes, ""), (&home.join("postgres.password"), PASSWORD)] {
        fs::write(path, contents).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o644)).unwrap();
    }
    let options = ["--readers", "1", "--backup", text(&backup), "--backup-key-file", text(&key)];
    let up = start(&home, "0", &options);
    query(&home, "create table cards as select 'card-' || 4711 as number");
    query(&home, "checkpoint");
    assert_eq!(exposed(&home), format!("{}\n", text(&notes)));
    assert_eq!(exposed(&backup), "");
    let runtime = up.file().mounts();
    // The relay admits only the server's user.
    let is_harmless = |path: &&str| path.ends_with("/quorate-memory.conf") || is_relay(path);
    let open = exposed(&runtime);
    assert_eq!(open.lines().find(|path| !is_harmless(path)), None, "{open}");

    let volume = up.file().files_of(&active_writer(&home).unwrap());
    let holders = |pattern: &str| {
        let places = [&volume, &home, &backup].map(|place| text(place)).join(" ");
        shell(&format!("grep -rlaF {pattern} {places}"))
    };
    assert!(holders("card-4711").contains(text(&volume)));
    assert_eq!(holders(PASSWORD), format!("{}/postgres.password\n", text(&home)));
    assert_eq!(holders(KEY), "");
    for command in ["status", "logs"] {
        // The program's own path may be closed to that user.
        let script = format!("{NOBODY} /proc/self/fd/0 {command} --dir {}", text(&home));
        let printed = shell(&format!("{script} <{PROGRAM} 2>&1"));
        assert!(printed.contains("as the user that owns it"), "{command}: {printed}");
    }
    fs::set_permissions(&volume, PermissionsExt::from_mode(0o755)).unwrap();
    up.down();

    shell(&format!("chmod -R a+rX {}", text(&home)));
    let rows = || shell(&format!("{NOBODY} grep -rlaF -e card-4711 -e {PASSWORD} {}", text(&home)));
    assert_ne!(rows(), "");
    // PostgreSQL's user must still reach the mounts.
    let up = start(&home, "077", &[]);
    assert_eq!(rows(), "");
    assert_eq!(query_replica(&home, "table cards"), "card-4711");
    let volume = up.file().files_of(&active_writer(&home).unwrap());
    assert_eq!(fs::metadata(volume).unwrap().permissions().mode() & 0o777, 0o700);
    up.down();
}

/// Returns whether `path` is the socket through which a replica's server receives WAL.
fn is_relay(path: &str) -> bool {
    let slot = Path::new(path).parent().unwrap();
    path.ends_with("/.s.PGSQL.5432") && slot.parent().unwrap().ends_with("readers")
}
