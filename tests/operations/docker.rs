//! Containers of the images that `.ci/images` builds, on networks without a route out.

use std::path::Path;
use std::process::{Command, Output};

use crate::support::machines::{Machine, output_of};
use crate::support::{text, wait_long_until};

pub(super) const IMAGE: &str = "quorate-test:1";

/// Returns a `docker` command with the space-separated `words`.
pub(super) fn command(words: &str) -> Command {
    let mut command = Command::new("docker");
    command.args(words.split_whitespace());
    command
}

pub(super) fn docker(words: &str) -> String {
    output_of(&mut command(words))
}

/// Creates a FUSE device with the mode that udev gives it, and returns its path.
pub(super) fn fuse_device(directory: &Path) -> String {
    let path = text(&directory.join("fuse")).to_owned();
    output_of(Command::new("mknod").args(["-m", "666", &path, "c", "10", "229"]));
    path
}

/// Returns the documented options that let a container mount with `device`.
pub(super) fn fuse_options(device: &str) -> String {
    format!("--device {device}:/dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined")
}

/// Returns a field of `docker inspect`, such as `State.ExitCode`.
pub(super) fn inspect(container: &str, field: &str) -> String {
    docker(&format!("inspect --format {{{{.{field}}}}} {container}"))
}

pub(super) fn address(container: &str) -> String {
    let format = "{{range.NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    docker(&format!("inspect --format {format} {container}"))
}

pub(super) fn wait_until_healthy(container: &str) {
    wait_long_until(&format!("{container} is healthy"), || {
        assert_eq!(inspect(container, "State.Running"), "true", "{}", logs(container));
        inspect(container, "State.Health.Status") == "healthy"
    });
}

pub(super) fn logs(container: &str) -> String {
    let Output { stdout, stderr, .. } =
        command(&format!("logs --tail 40 {container}")).output().unwrap();
    String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned()
}

/// The ID of a container. It is removed on drop, with its anonymous volumes.
pub(super) struct Container(pub(super) String);

impl Container {
    /// Runs `docker run` with the space-separated `options`, and then `arguments`.
    pub(super) fn start(options: &str, arguments: &[&str]) -> Self {
        Self(output_of(command(&format!("run --detach --pull never {options}")).args(arguments)))
    }

    pub(super) fn shell(&self, script: &str) -> Command {
        let mut shell = command(&format!("exec {} sh -ec", self.0));
        shell.arg(script);
        shell
    }

    pub(super) fn run(&self, script: &str) -> String {
        output_of(&mut self.shell(script))
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", logs(&self.0));
        }
        let _ = command(&format!("rm --force --volumes {}", self.0)).output();
    }
}

/// An internal network of containers, and one machine on it. It is removed on drop.
pub(super) struct Bridge {
    pub(super) name: String,
    /// The machine's address.
    pub(super) client: String,
}

impl Bridge {
    /// Each test needs its own `number`.
    pub(super) fn create(number: u8, machine: &Machine) -> Self {
        let name = format!("quorate-test{number}");
        docker(&format!(
            "network create --internal --subnet 10.213.{number}.0/24 \
             --opt com.docker.network.bridge.name={name} {name}"
        ));
        let bridge = Self { name, client: format!("10.213.{number}.254") };
        let Self { name, client } = &bridge;
        let ip = |mut command: Command, words: &str| output_of(command.args(words.split(' ')));
        let host = std::process::id();
        ip(machine.client("ip"), &format!("link add eth1 type veth peer {name}c netns {host}"));
        ip(Command::new("ip"), &format!("link set {name}c up master {name}"));
        machine.run(&format!("ip address add {client}/24 dev eth1; ip link set eth1 up"));
        bridge
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        let _ = command(&format!("network rm {}", self.name)).output();
    }
}
