//! A local cluster in one container, from the image and from the Debian package.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::docker::{
    Bridge, Container, IMAGE, address, docker, fuse_device, fuse_options, inspect, logs,
    wait_until_healthy,
};
use super::page;
use crate::support::machines::{Family, output_of, start_network};
use crate::support::markdown::code_blocks;
use crate::support::workload::SqlClient;
use crate::support::{directory, text, wait_long_until};

/// A data directory and a directory of init scripts.
struct Volumes {
    home: PathBuf,
    fuse: String,
}

impl Volumes {
    fn create(name: &str) -> Self {
        let home = directory(name);
        let volumes = Self { fuse: fuse_options(&fuse_device(&home)), home };
        volumes.run("mkdir init; install -d -o 7000 -g 7000 data");
        volumes
    }

    fn run(&self, script: &str) -> String {
        output_of(Command::new("sh").args(["-ec", script]).current_dir(&self.home))
    }

    fn options(&self, mode: &str) -> String {
        let home = text(&self.home);
        format!(
            "--cap-drop ALL --volume {home}/data:/var/lib/quorate:{mode} \
             --volume {home}/init:/docker-entrypoint-initdb.d:ro"
        )
    }

    /// Runs a container that must fail, and returns its output.
    fn fail(&self, mode: &str, words: &str) -> String {
        let options = format!("--network none {} {words}", self.options(mode));
        let container = Container::start(&options, &[]);
        wait_long_until("it exits", || inspect(&container.0, "State.Running") == "false");
        assert_ne!(inspect(&container.0, "State.ExitCode"), "0");
        logs(&container.0)
    }

    /// Checks that a start is refused with one error, and changes no file.
    fn refuse(&self, mode: &str, words: &str, cause: &str) {
        let files = || self.run("find data -mindepth 1 -printf '%p %s %T@\n' | sort");
        let before = files();
        let printed = self.fail(mode, words);
        let is_error = |line: &&str| line.starts_with("quorate: ") || line.starts_with("error: ");
        let errors = Vec::from_iter(printed.lines().filter(is_error));
        assert!(errors.len() == 1 && errors[0].contains(cause), "{words}: {printed}");
        assert_eq!(files(), before, "{words}");
    }

    fn refuse_mistakes(&self) {
        let fuse = &self.fuse;
        let image = format!("--env POSTGRES_PASSWORD=secret {IMAGE}");
        self.refuse("rw", &image, "--device /dev/fuse");
        let device = fuse.replace("--cap-add SYS_ADMIN", "");
        self.refuse("rw", &format!("{device} {image}"), "--cap-add SYS_ADMIN");
        self.refuse("ro", &format!("{fuse} {image}"), "read-only file system");
        self.refuse("rw", &format!("{fuse} {image} --raeders 1"), "--raeders");
        self.refuse("rw", &format!("{fuse} --env PGDATA=/data {image}"), "PGDATA");
        self.refuse("rw", &format!("{fuse} --read-only {image}"), "--tmpfs");
        self.refuse("rw", &format!("{fuse} {image} --backup /var/backups/quorate"), "be lost");
        let elsewhere = format!("{fuse} --volume /var/lib/postgresql/data {image}");
        self.refuse("rw", &elsewhere, "/var/lib/postgresql");
    }
}

#[test]
#[ignore = "long: uses Docker, and the images of .ci/images"]
fn one_container_is_initialized_once_and_keeps_its_data() {
    let mut network = start_network("image-network", Family::V4);
    let machine = network.add("client");
    let bridge = Bridge::create(1, &machine);
    let volumes = Volumes::create("image-volumes");
    volumes.run(
        r#"cd init; echo 'create table t (n int); create unlogged table u ()' >1.sql
        echo 'insert into t values (1); insert into u default values' | gzip >2.sql.gz
        echo 'psql -U "$POSTGRES_USER" -d "$POSTGRES_DB" -c "insert into t values (2)"' >3.sh"#,
    );
    let password = r#" a'b"c\d $(e) :f"#;
    let options = format!("--network {} {} {}", bridge.name, volumes.options("rw"), volumes.fuse);
    let start = |password: &str| {
        let password = format!("--env=POSTGRES_PASSWORD={password}");
        let names = ["--env=POSTGRES_USER=Shop \"owner", "--env=POSTGRES_DB=my;shop"];
        let container = Container::start(
            &options,
            &[&password, names[0], names[1], "--env=LANG=en_US.utf8", IMAGE, "--deny", "127.0.0.1"],
        );
        wait_until_healthy(&container.0);
        container
    };
    let query = |container: &Container, sql: &str| {
        let host = address(&container.0);
        let connection = format!("host={host} user='Shop \"owner' dbname='my;shop'");
        SqlClient { login: machine.clone(), connection, password: password.into() }.query(sql)
    };
    let first = start(password);
    query(&first, "insert into t values (4)");
    assert_eq!(query(&first, "select 'a' < 'B'"), "t");
    assert_eq!(first.run("quorate pg psql -Atc 'select 1'; pg_isready -q; id -u"), "1\n7000");
    for command in ["", "down"] {
        let printed = volumes.fail("rw", &format!("{} {IMAGE} {command}", volumes.fuse));
        assert!(printed.contains("another container"), "{printed}");
    }
    docker(&format!("stop {}", first.0));
    assert_eq!(inspect(&first.0, "State.ExitCode"), "0");
    volumes.refuse_mistakes();

    // Neither a missing file nor a stale marker makes the scripts run on a used database.
    let again = format!("{} --env POSTGRES_PASSWORD=another {IMAGE}", volumes.fuse);
    volumes.run("mv data/quorate-data/cluster.toml .");
    assert!(volumes.fail("rw", &again).contains("cluster.toml"));
    volumes.run(
        "test ! -e data/init-unfinished; mv cluster.toml data/quorate-data
         install -o 7000 /dev/null data/init-unfinished",
    );
    volumes.refuse("rw", &again, "the first start did not finish");
    volumes.run("rm data/init-unfinished; mv data/quorate-data data/restored");
    volumes.refuse("rw", &again, "restored holds a cluster");
    volumes.run("mv data/restored data/quorate-data");

    // A crash would have emptied the unlogged table.
    let second = start("another");
    assert_eq!(query(&second, "select sum(n), (select count(*) from u) from t"), "7|1");
    query(&second, "insert into t values (8)");
    docker(&format!("kill {}", second.0));
    docker(&format!("start {}", second.0));
    wait_until_healthy(&second.0);
    assert_eq!(query(&second, "select sum(n) from t"), "15");
}

#[test]
#[ignore = "long: uses Docker, and the images of .ci/images"]
fn a_faulty_first_start_never_serves_a_database() {
    let volumes = Volumes::create("image-mistakes");
    volumes.refuse_mistakes();
    let fuse = &volumes.fuse;
    volumes.refuse("rw", &format!("{fuse} {IMAGE}"), "POSTGRES_PASSWORD is not set");
    let right = format!("{fuse} --env POSTGRES_PASSWORD=secret {IMAGE}");
    volumes.refuse("rw", &format!("--env POSTGRES_DATABASE=shop {right}"), "POSTGRES_DATABASE");
    volumes.refuse("rw", &format!("--user 1234 {right}"), "no user 1234");
    volumes.refuse("rw", &format!("--env LANG=xx_XX {right}"), "xx_XX");
    volumes.refuse("rw", &format!("--env QUORATE_POSTGRES_LOCAL=C {right}"), "is unknown");
    volumes.refuse("rw", &format!("--security-opt no-new-privileges {right}"), "no-new-priv");
    volumes.run("install -d -o 7000 data/quorate-data");
    volumes.refuse(
        "rw",
        &format!("--tmpfs /var/lib/quorate/quorate-data {right}"),
        "is mounted at",
    );
    volumes.run("touch data/PG_VERSION");
    volumes.refuse("rw", &right, "pg import");
    volumes.run("rm data/PG_VERSION");

    let killed =
        Container::start(&format!("--network none {} {right}", volumes.options("rw")), &[]);
    wait_long_until("it has a cluster", || volumes.home.join("data/quorate-data/writer").exists());
    drop(killed);
    volumes.refuse("rw", &right, "the first start did not finish");
    volumes.run("rm -r data/quorate-data");
    fs::write(volumes.home.join("init/1.sql"), "select nonsense; create table t ()").unwrap();
    let printed = volumes.fail("rw", &right);
    assert!(printed.contains("nonsense"), "{printed}");
    volumes.refuse("rw", &right, "the first start did not finish");
    volumes.run("rm -r data/*; echo 'set +e' >init/0.sh");
    assert!(volumes.fail("rw", &right).contains("nonsense"));
    for script in ["exit 0", "exec true"] {
        volumes.run(&format!("rm -r data/*; echo {script} >init/0.sh"));
        let printed = volumes.fail("rw", &right);
        assert!(printed.contains("ended the first start"), "{printed}");
    }
}

/// The container downloads the package's dependencies.
#[test]
#[ignore = "long: uses Docker, and the images of .ci/images"]
fn the_package_reaches_psql_in_three_commands_and_its_removal_keeps_the_data() {
    let fuse = fuse_options(&fuse_device(&directory("package")));
    let options = format!("--init {fuse} --env DEBIAN_FRONTEND=noninteractive");
    let container = Container::start(&options, &["quorate-test-package", "sleep", "infinity"]);
    container.run("apt-get update; echo 'APT::Get::Assume-Yes 1;' >/etc/apt/apt.conf.d/yes");
    let documented = code_blocks(&page("installing"), "sh").remove(0).replace("sudo ", "");
    let lines = documented.lines().map(|line| line.split('#').next().unwrap().trim());
    let [install, start, psql] = Vec::from_iter(lines).try_into().unwrap();
    let session = |sql: &str| {
        container.run(&format!("{install} --no-install-recommends"));
        container.run(&format!("cd /var/lib/quorate; {start} >/tmp/log 2>&1 &"));
        wait_long_until("it has started", || container.run("cat /tmp/log").contains(":5432"));
        container.run(&format!("cd /var/lib/quorate; {psql} -qAtc '{sql}'; quorate down >&2"))
    };
    session("create table kept as select 7");
    container.run(
        "quorate configure --into /tmp/c db1 db2 db3; quorate-install --machine db1 /tmp/c/server
         test ! -e /usr/local/bin/quorate; test ! -e /etc/postgresql/15
         check=$(sed -n 's/^ExecStartPre=//p' /lib/systemd/system/quorate.service)
         runuser -u quorate -- $check --machine db1
         ls /usr/share/man/man1/quorate-pg-psql.1.gz /usr/share/bash-completion/completions/quorate
         case $(quorate --version) in *-*) dpkg-query --show quorate | grep '~'; esac
         apt-config dump APT::NeverAutoRemove | grep postgresql
         apt-get purge quorate; test ! -e /usr/bin/quorate; ls /etc/quorate/quorate.toml",
    );
    assert_eq!(session("table kept"), "7");
    container.run(
        "tar -xf /dist/*.tar.gz -C /opt; /opt/quorate-*/operations/install /tmp/c/server
         /usr/local/bin/quorate --version",
    );
}
