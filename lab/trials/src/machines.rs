//! Machines that share only a network. Each has its own network, mount, process, IPC and host name
//! namespaces, and sees the host's root file system read-only. A switch with a DNS server connects
//! them, and has no route to the host.
//!
//! No namespace has a name. The first process of each machine exits when its standard input closes,
//! so the kernel removes everything when the test ends or is killed.
//!
//! This is test tooling: like an assertion, a step that fails panics with the command's output.
#![allow(clippy::panic, clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::Programs;
use quorate_spec::poll::poll_until;

/// The machine `db1` is `db1.example.com`. The DNS server forwards no query.
pub const DOMAIN: &str = "example.com";

/// The home and working directory of commands on a machine.
pub const HOME: &str = "/srv";

/// How long a service may take to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(120);

const SYSTEM_PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The first process of a machine. `$1` is its directory on the host, and `$2` its name.
const INIT: &str = r#"
set -eu
fuse_mounts() { awk '$3 ~ /^fuse($|\.)/ { print $2 }' /proc/mounts; }
# The copies of other tests' mounts would keep their file systems from ending.
fuse_mounts | xargs -r -n 1 umount -l -c || true
inherited=$(fuse_mounts)
cd "$1"
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=overlay overlay /etc
mount --bind lib /var/lib
mount --bind bin /usr/local/bin
mount --bind srv /srv
cd /
mount -t tmpfs -o mode=755 tmpfs /run
for path in /tmp /var/tmp /dev/shm; do mount -t tmpfs tmpfs $path; done
mount -o remount,bind,ro /
echo "$2" >/proc/sys/kernel/hostname
ip link set lo up
echo ready
cat
# A process that waits for a frozen file system, or for its own, cannot be killed.
! mountpoint -q /var/lib/quorate || fsfreeze -u /var/lib/quorate 2>/dev/null || true
[ -n "$inherited" ] || fuse_mounts | xargs -r -n 1 umount -f -c 2>/dev/null
"#;

/// The only kind of address that the machines of a network have, apart from loopback.
#[derive(Clone, Copy)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Returns `10.0.MACHINE.HOST` or `fd00::MACHINE:HOST`.
    fn address(self, machine: u8, host: u8) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::new(10, 0, machine, host).into(),
            Self::V6 => Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, machine.into(), host.into()).into(),
        }
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    assert!(poll_until(TIMEOUT, condition), "timed out waiting until {what}");
}

/// Returns the arguments of `ip address add` for `address` on `device`.
fn assignment(address: IpAddr, device: &str) -> String {
    match address {
        IpAddr::V4(_) => format!("{address}/16 dev {device}"),
        IpAddr::V6(_) => format!("{address}/64 dev {device} nodad"),
    }
}

/// Runs a command that must succeed, and returns its standard output without the last line break.
pub fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{printed}{error}", output.status);
    printed.trim_end().to_owned()
}

/// Runs commands as root on a machine, until that is powered off. Threads can share it.
#[derive(Clone)]
pub struct Login {
    /// A process of the host that is in the machine's namespaces.
    pid: u32,
    path: String,
}

impl Login {
    /// Returns a command that runs `program` in [`HOME`]. PostgreSQL's programs are on its `PATH`.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.enter();
        command.arg(format!("--pid=/proc/{}/ns/pid_for_children", self.pid));
        command.args(["env", "--chdir", HOME, program]);
        command
    }

    /// The same, but as a direct child among the host's processes, so that it can be killed.
    pub fn client(&self, program: &str) -> Command {
        let mut command = self.enter();
        command.args(["env", "--chdir", HOME, program]);
        command
    }

    /// Moves the calling thread into the machine's network. Its host names stay those of the host.
    pub fn join_network(&self) {
        let namespace = File::open(format!("/proc/{}/ns/net", self.pid)).unwrap();
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).unwrap();
    }

    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.env_clear().env("PATH", &self.path).env("HOME", HOME).stdin(Stdio::null());
        let passed_on = ["QUORATE_POSTGRES_BIN", "QUORATE_LOG"].into_iter();
        command.envs(passed_on.filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.arg(format!("--target={}", self.pid)).args(["--net", "--mount", "--uts", "--ipc"]);
        command
    }

    /// Returns a command that runs a shell script, which stops at the first failure.
    pub fn shell(&self, script: &str) -> Command {
        let mut command = self.command("sh");
        command.args(["-ec", script]);
        command
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub fn run(&self, script: &str) -> String {
        output_of(&mut self.shell(script))
    }

    /// Returns where the host sees the machine's `path`, which is absolute or relative to [`HOME`].
    pub fn path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{}", self.pid, text(&Path::new(HOME).join(path))).into()
    }

    /// Writes a file, and creates its directory.
    pub fn write(&self, path: &str, content: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Copies a file or a directory to another machine, as `scp -rp` does.
    pub fn copy(&self, from: &str, other: &Self, to: &str) {
        output_of(Command::new("cp").arg("-a").arg(self.path(from)).arg(other.path(to)));
    }

    /// Starts a program in a session of its own, as systemd does, and appends its output to the
    /// host's file `log`.
    fn start(&self, log: &Path, words: &[&str]) -> Service {
        let mut command = self.shell(r#"setsid "$@" >&2 & echo $!; wait $!"#);
        command.arg("sh").args(words).stdout(Stdio::piped());
        command.stderr(File::options().create(true).append(true).open(log).unwrap());
        let mut shell = command.spawn().unwrap();
        let pid = first_line(&mut shell).parse().unwrap();
        Service { login: self.clone(), shell, pid, log: log.to_path_buf() }
    }
}

fn first_line(process: &mut Child) -> String {
    let mut line = String::new();
    BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
    line.trim().to_owned()
}

/// A background process on a machine. It runs until it is stopped or the machine is powered off.
pub struct Service {
    login: Login,
    shell: Child,
    /// The process ID on the machine.
    pub pid: u32,
    log: PathBuf,
}

impl Service {
    /// Sends a signal, such as `STOP`.
    pub fn signal(&self, name: &str) {
        self.login.run(&format!("kill -{name} {}", self.pid));
    }

    /// Returns how it has exited, if it has.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.shell.try_wait().unwrap()
    }

    /// Stops the process as systemd does, and checks that it succeeds.
    pub fn stop(mut self) {
        self.signal("TERM");
        wait_until("the service has stopped", || self.exit_status().is_some());
        assert!(self.exit_status().unwrap().success(), "{}", self.log());
    }

    /// Returns everything that the services of this name have printed.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

/// The namespaces of a running machine.
struct Namespaces {
    init: Child,
    login: Login,
}

impl Namespaces {
    fn create(directory: &Path, name: &str) -> Result<Self, String> {
        for folder in ["etc", "overlay", "lib", "bin", "srv"] {
            fs::create_dir_all(directory.join(folder)).unwrap();
        }
        let log = directory.join("init.log");
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc"]);
        command.args(["--kill-child", "sh", "-c", INIT, "sh", text(directory), name]);
        command.env("PATH", SYSTEM_PATH).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Ctrl-C must not kill it before it has cleaned up.
        command.process_group(0);
        let init = command.stderr(File::create(&log).unwrap()).spawn();
        let init = init.map_err(|error| format!("cannot run unshare: {error}"))?;
        let psql = Programs::find().unwrap().client("psql");
        let postgres = Path::new(psql.get_program()).parent().unwrap();
        let login = Login { pid: init.id(), path: format!("{}:{SYSTEM_PATH}", text(postgres)) };
        let mut namespaces = Self { init, login };
        if first_line(&mut namespaces.init) != "ready" {
            return Err(fs::read_to_string(log).unwrap());
        }
        Ok(namespaces)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.init.wait();
    }
}

/// The bridge and the DNS server.
struct Switch {
    namespaces: Namespaces,
    dns: Service,
    family: Family,
}

impl Switch {
    /// Runs `ip` among the host's processes, so that it can name a machine by its process ID.
    fn ip(&self, arguments: &str) {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.namespaces.login.pid)).args(["--net", "ip"]);
        output_of(command.args(arguments.split(' ')).env("PATH", SYSTEM_PATH));
    }

    fn publish(&self, name: &str, address: IpAddr) {
        let record = format!("{address} {name}.{DOMAIN}\n");
        self.namespaces.login.write(&format!("/run/hosts/{name}"), &record);
        self.dns.signal("HUP");
    }
}

/// A network of machines.
pub struct Network {
    switch: Arc<Switch>,
    directory: PathBuf,
    program: PathBuf,
    machines: u8,
}

impl Network {
    /// Creates an empty network in `directory`, whose machines will have `program` as `quorate`.
    pub fn start(directory: PathBuf, program: &Path, family: Family) -> Self {
        let namespaces = Namespaces::create(&directory.join("switch"), "switch").unwrap();
        let script = format!(
            "dnsmasq --version; mkdir /run/hosts; ip link add bridge0 address 02:00:00:00:00:ff \
             type bridge mcast_snooping 0; ip address add {}; ip link set bridge0 up",
            assignment(family.address(0, 1), "bridge0")
        );
        namespaces.login.run(&script);
        let dnsmasq = "dnsmasq --keep-in-foreground --conf-file=/dev/null --log-facility=- \
                       --no-resolv --no-hosts --local=/#/ --addn-hosts=/run/hosts --user=root";
        let words: Vec<&str> = dnsmasq.split(' ').collect();
        let dns = namespaces.login.start(&directory.join("switch/dnsmasq.log"), &words);
        wait_until("the DNS server has started", || dns.log().contains("started"));
        Self {
            switch: Arc::new(Switch { namespaces, dns, family }),
            directory,
            program: program.into(),
            machines: 0,
        }
    }

    /// Starts an empty machine with the program in `/usr/local/bin`. The machine that is added as
    /// number N has the address `10.0.N.1` or `fd00::N:1`.
    pub fn add(&mut self, name: &str) -> Machine {
        self.machines += 1;
        let mut machine = Machine {
            name: name.to_owned(),
            number: self.machines,
            host_number: 1,
            directory: self.directory.join(name),
            namespaces: None,
            switch: Arc::clone(&self.switch),
        };
        machine.power_on();
        machine.install(&self.program);
        let resolver = format!("nameserver {}\n", self.switch.family.address(0, 1));
        for (path, content) in [
            ("/etc/resolv.conf", &*format!("search {DOMAIN}\n{resolver}")),
            ("/etc/hosts", "127.0.0.1 localhost\n::1 localhost\n"),
            ("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
        ] {
            // It may be a link into the host's `/run`.
            let _ = fs::remove_file(machine.path(path));
            machine.write(path, content);
        }
        machine.publish();
        machine
    }

    /// Leaves DNS queries unanswered, so that each lookup waits for its timeout.
    pub fn stop_dns(&self) {
        self.switch.dns.signal("STOP");
    }

    /// Makes host names resolve again.
    pub fn resume_dns(&self) {
        self.switch.dns.signal("CONT");
    }
}

/// A machine. `/etc`, `/var/lib`, `/usr/local/bin` and [`HOME`] survive a loss of power.
pub struct Machine {
    /// Its host name.
    pub name: String,
    number: u8,
    /// The last part of its address.
    host_number: u8,
    directory: PathBuf,
    namespaces: Option<Namespaces>,
    switch: Arc<Switch>,
}

impl std::ops::Deref for Machine {
    type Target = Login;

    fn deref(&self) -> &Login {
        &self.namespaces.as_ref().unwrap_or_else(|| panic!("{} is off", self.name)).login
    }
}

impl Machine {
    /// Returns its name in DNS.
    pub fn host(&self) -> String {
        format!("{}.{DOMAIN}", self.name)
    }

    /// Returns its current address.
    pub fn address(&self) -> IpAddr {
        self.switch.family.address(self.number, self.host_number)
    }

    /// Installs `program` as `/usr/local/bin/quorate`. Running processes keep their binary.
    pub fn install(&self, program: &Path) {
        let path = self.directory.join("bin/quorate");
        let _ = fs::remove_file(&path);
        if fs::hard_link(program, &path).is_err() {
            // Not `fs::copy`: a child of another thread could inherit the file while it is open
            // for writing, and it could then not be executed.
            output_of(Command::new("cp").arg(program).arg(path));
        }
    }

    /// Starts a program in the background. Its output is in the scratch directory, in `NAME.log`.
    pub fn start(&self, name: &str, words: &[&str]) -> Service {
        Login::start(self, &self.directory.join(format!("{name}.log")), words)
    }

    /// Drops all its packets, without an error or a change of carrier.
    pub fn disconnect(&self) {
        self.switch.ip(&format!("link set port{} nomaster", self.number));
    }

    /// Connects it to the network again.
    pub fn reconnect(&self) {
        self.switch.ip(&format!("link set port{} master bridge0", self.number));
    }

    /// Replaces its address, and updates DNS. Its processes keep running.
    pub fn change_address(&mut self) {
        self.host_number += 1;
        let new = assignment(self.address(), "eth0");
        self.run(&format!("ip address flush dev eth0 scope global; ip address add {new}"));
        self.publish();
    }

    /// Kills all its processes. Its peers see silence, and no closed connection. Unlike in a real
    /// loss of power, writes that were not synced survive.
    pub fn power_off(&mut self) {
        self.switch.ip(&format!("link delete port{}", self.number));
        self.namespaces = None;
    }

    /// Starts the machine, without any service.
    pub fn power_on(&mut self) {
        self.namespaces = Some(Namespaces::create(&self.directory, &self.name).unwrap());
        let (number, pid) = (self.number, self.pid);
        self.switch.ip(&format!(
            "link add port{number} up master bridge0 type veth \
             peer name eth0 address 02:00:00:00:00:{number:02x} netns {pid}"
        ));
        let address = assignment(self.address(), "eth0");
        self.run(&format!("ip address add {address}; ip link set eth0 up"));
    }

    fn publish(&self) {
        self.switch.publish(&self.name, self.address());
        let address = format!("{} ", self.address());
        wait_until("DNS has the machine's address", || {
            let found = self.command("getent").args(["hosts", &self.host()]).output().unwrap();
            found.stdout.starts_with(address.as_bytes())
        });
    }
}
