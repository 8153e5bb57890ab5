//! PostgreSQL on a volume under a user other than root, which mounts through `fusermount3`.

use serde_json::Value;

use crate::support::machines::{Family, Login, Network, start_network};
use crate::support::{require, wait_long_until};

/// Returns a network of machines on which `fusermount3` is installed.
pub(super) fn network(name: &str) -> Network {
    require::program("fusermount3");
    start_network(name, Family::V4)
}

/// Gives the machine a `/dev/fuse` of its own with this mode. On a real machine, udev sets 666.
pub(super) fn provide_fuse(machine: &Login, mode: &str) {
    require::setuid_fusermount();
    machine.run(&format!("mknod -m {mode} /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse"));
}

#[test]
#[ignore = "long: needs PostgreSQL, root, dnsmasq and a setuid fusermount3"]
fn postgresql_runs_and_fails_over_without_root() {
    let mut network = network("operations-unprivileged");
    let machine = network.add("laptop");
    provide_fuse(&machine, "666");
    machine.run("useradd --uid 7000 --user-group owner; install -d -o owner -m 700 /var/lib/own");
    // The one capability that the systemd unit and the chart leave to `fusermount3`.
    let quorate = "setpriv --reuid=owner --regid=owner --clear-groups \
                   --bounding-set=-all,+sys_admin env --chdir=/var/lib/own quorate";
    let words = format!("{quorate} up --postgres");
    let up = machine.start("up", &words.split(' ').collect::<Vec<_>>());
    let query = |sql: &str| {
        let mut psql = machine.shell(&format!("{quorate} pg psql -- -qAtXc '{sql}'"));
        String::from_utf8(psql.output().unwrap().stdout).unwrap()
    };
    wait_long_until("the primary accepts connections", || query("select 1") == "1\n");
    query("create table kept as select 7 id");
    let mounts = || machine.run("grep '^quorate:' /proc/mounts || true");
    assert!(mounts().contains("user_id=7000,"), "{}", mounts());
    assert_eq!(machine.run("ps -o uid= -C postgres,quorate | sort -u").trim(), "7000");

    // The killed writer leaves a mount behind, which only `fusermount3` can remove.
    let status = |command: &str| -> Value {
        serde_json::from_str(&machine.run(&format!("{quorate} {command} --json"))).unwrap()
    };
    wait_long_until("there is a standby", || status("status")["others"][0]["stands_by"] == true);
    let writer = mounts().split(':').nth(1).unwrap().to_owned();
    machine.run(&format!("kill -KILL {writer}"));
    wait_long_until("the primary has failed over", || {
        mounts().lines().any(|mount| !mount.starts_with(&format!("quorate:{writer}:")))
            && query("select id from kept") == "7\n"
    });
    up.stop();
    assert_eq!(mounts(), "");
}
