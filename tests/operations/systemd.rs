//! `operations/install`, and the unit that it installs under a real systemd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::unprivileged::{network, provide_fuse};
use super::{copy_operations, read};
use crate::support::machines::{HOME, Machine, output_of};
use crate::support::{text, wait_long_until};

const SYSTEMD: &str = "/lib/systemd/systemd";

/// Boots systemd as a container manager does: in the control group `$1`, with the kernel's settings
/// read-only, and with no unit other than the targets that every service needs.
const BOOT: &str = r#"
if [ $$ != 1 ]; then
    echo $$ >"$1/cgroup.procs"
    exec unshare --cgroup --pid --mount-proc --kill-child sh -e "$0"
fi
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --bind -o ro /proc/sys /proc/sys
mount -t tmpfs -o mode=755 tmpfs /etc/systemd
mount -t tmpfs -o mode=755 tmpfs /lib/systemd/system
for target in sysinit basic multi-user; do echo "[Unit]" >/lib/systemd/system/$target.target; done
export container=other SYSTEMD_GENERATOR_PATH=/nonexistent
exec setpriv --bounding-set=-sys_boot,-sys_module,-sys_time,-sys_tty_config \
    /lib/systemd/systemd --unit=multi-user.target --log-target=null --show-status=no
"#;

/// Gives the machine what an operator copies to it: `operations/` and a build.
fn copy_repository(machine: &Machine) {
    copy_operations(machine);
    machine.run("mkdir -p target/release; mv /usr/local/bin/quorate target/release");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn install_refuses_before_it_changes_anything_and_can_be_repeated() {
    let mut network = network("operations-install");
    let machine = network.add("db1");
    machine.run("quorate configure --into a db1 db2 db3; quorate configure --into b db1 db2 db3");
    copy_repository(&machine);
    let installed = || {
        machine.run("find /etc/quorate /etc/passwd -type f 2>/dev/null | sort | xargs sha256sum")
    };
    let refuse = |command: &str, code: i32, cause: &str| {
        let before = installed();
        let output = machine.shell(command).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && printed.contains(cause), "{printed}");
        assert_eq!(installed(), before, "{command}");
    };
    refuse("operations/install", 2, "BUNDLE is missing");
    refuse("operations/install a/server --binary", 2, "--binary needs a value");
    refuse("operations/install a/operator", 1, "node.pem is missing");
    refuse("operations/install a", 1, "ca.key");
    refuse("operations/install --binary nowhere a/server", 1, "/nowhere is missing");
    refuse("operations/install --machine db4 a/server", 1, "db1 db2 db3");
    machine.run("cp -r a/server typo; echo 'replcas = 1' >>typo/quorate.toml");
    refuse("operations/install typo", 1, "unknown field `replcas`");
    refuse("setpriv --reuid=7000 operations/install a/server", 1, "is not root");

    machine.run("operations/install --machine db2 a/server");
    machine.run("cp -r a/server 'a bundle'; operations/install --machine db1 'a bundle'");
    machine.run("diff -r --exclude environment a/server /etc/quorate; quorate --version");
    assert_eq!(machine.run("cat /etc/quorate/environment"), "QUORATE_MACHINE=db1");
    let open = "find /etc/quorate ! -name environment -perm /027 ! -perm 1770";
    assert_eq!(machine.run(open), "");
    let as_service =
        "cd /etc/quorate; setpriv --reuid=quorate --regid=quorate --clear-groups sh -ec";
    machine.run(&format!("{as_service} 'cp -p quorate.toml new; mv new quorate.toml'"));
    machine.run(&format!("{as_service} 'touch new; ! mv -f new environment; rm new'"));
    machine.run("setpriv --reuid=quorate --regid=quorate --clear-groups grep -rc . /etc/quorate");
    refuse("operations/install b/server", 1, "belongs to volume");
    // A deployment with one configuration file per process.
    machine.run("rm /etc/quorate/quorate.toml");
    refuse("operations/install b/server", 1, "another deployment");
}

/// A control group below that of the test. It is removed on drop, and must be empty by then.
struct ControlGroup(PathBuf);

impl ControlGroup {
    fn create() -> Option<Self> {
        let mounts = fs::read_to_string("/proc/mounts").ok()?;
        let root = mounts.lines().find(|line| line.contains(" cgroup2 "))?.split(' ').nth(1)?;
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = own.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let path = Path::new(root).join(own).join(format!("quorate-{}", std::process::id()));
        fs::create_dir(&path).ok().map(|()| Self(path))
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let _ = Command::new("find").arg(&self.0).args(["-type", "d", "-delete"]).status();
    }
}

/// A machine that systemd runs on.
struct Booted {
    machine: Machine,
    /// The process ID of systemd on the machine.
    init: String,
}

impl Booted {
    fn new(machine: Machine, parent: &ControlGroup) -> Self {
        let group = parent.0.join(&machine.name);
        fs::create_dir(&group).unwrap();
        provide_fuse(&machine, "666");
        machine.write("boot", BOOT);
        let boot = machine.start("systemd", &["sh", "-e", "boot", text(&group)]);
        wait_long_until("systemd has started", || machine.path("/run/systemd/private").exists());
        Self { init: machine.run(&format!("pgrep -P {}", boot.pid)), machine }
    }

    fn run(&self, script: &str) -> String {
        let mut command = self.machine.command("nsenter");
        command.args([
            "--target", &self.init, "--mount", "--pid", "env", "--chdir", HOME, "sh", "-ec", script,
        ]);
        output_of(&mut command)
    }

    fn property(&self, name: &str) -> String {
        self.run(&format!("systemctl show --value --property {name} quorate"))
    }
}

#[test]
#[ignore = "long: needs PostgreSQL, root, dnsmasq, systemd, cgroup2 and a setuid fusermount3"]
fn the_commands_of_install_start_a_cluster_under_systemd() {
    let mut network = network("operations-systemd");
    assert!(Path::new(SYSTEMD).exists(), "this test needs {SYSTEMD}");
    let Some(group) = ControlGroup::create() else { panic!("this test needs a writable cgroup2") };
    let operator = network.add("operator");
    operator.run("quorate configure --into cluster db1 db2 db3");
    let script = read("install");
    let commands: Vec<&str> = script.lines().filter_map(|line| line.strip_prefix("#   ")).collect();
    assert_eq!(commands.len(), 3);
    let servers = ["db1", "db2", "db3"].map(|name| Booted::new(network.add(name), &group));
    for server in &servers {
        copy_repository(&server.machine);
        operator.copy("cluster/server", &server.machine, "server");
        // There is no journal.
        server.run(
            "mkdir -p /run/systemd/system/quorate.service.d; cd /run/systemd/system/quorate.*.d
             printf '[Service]\nStandardOutput=append:/srv/quorate.log\n' >log.conf",
        );
        // The machines share the host's packages.
        for command in commands.iter().filter(|command| !command.starts_with("apt-get ")) {
            server.run(command);
        }
    }
    let query = |host: &str, sql: &str| {
        let mut psql = operator.shell(&format!(
            "cd cluster/operator; PGPASSWORD=$(cat postgres.password) psql -qAtXc '{sql}' \
             'host={host} user=postgres sslmode=verify-full sslrootcert=certificates/ca.pem'"
        ));
        String::from_utf8(psql.output().unwrap().stdout).unwrap()
    };
    operator.run("quorate pg init --config cluster/operator/quorate.toml");
    query("db3", "create table kept as select 7 id");
    let primary = || servers.iter().find(|it| !it.run("pgrep -x postgres || true").is_empty());

    let stopped = primary().unwrap();
    assert_eq!(stopped.run("ps -o user= -C postgres,quorate | sort -u"), "quorate");
    stopped.run("systemctl stop quorate");
    assert_eq!([stopped.property("Result"), stopped.property("ExecMainStatus")], ["success", "0"]);
    let other = servers.iter().find(|it| it.machine.name != stopped.machine.name).unwrap();
    let has_row = |server: &Booted| query(&server.machine.name, "select id from kept") == "7\n";
    wait_long_until("another machine runs the primary", || has_row(other));
    stopped.run("systemctl start quorate");
    wait_long_until("the machine has rejoined", || has_row(stopped));

    let crashed = primary().unwrap();
    crashed.run(&format!("kill -KILL {}", crashed.property("MainPID")));
    wait_long_until("systemd has restarted the service", || crashed.property("NRestarts") == "1");
    wait_long_until("the machine has rejoined", || has_row(crashed));
    let pid = crashed.property("MainPID");
    crashed.run(&format!("kill -HUP {pid}"));
    assert!(has_row(crashed));
    crashed.run("quorate down --dir /var/lib/quorate");
    wait_long_until("the service stays down", || crashed.property("ActiveState") == "inactive");
    assert!(!crashed.run("cat /srv/quorate.log").contains("SIGHUP"));
    crashed.run("echo 'replcas = 1' >>/etc/quorate/quorate.toml; ! systemctl restart quorate");
}
