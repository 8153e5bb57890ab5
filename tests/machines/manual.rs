//! Follows `docs/operating/deploying.md` from three empty machines to `psql` on a fourth.

use std::process::Command;

use super::deployment::start_service;
use crate::support::machines::{Family, HOME, output_of, start_network};
use crate::support::markdown::code_blocks;
use crate::support::{read_file, repository};

/// Returns the shell blocks of the section with this second-level heading.
fn scripts(heading: &str) -> Vec<String> {
    let page = read_file("docs/operating/deploying.md");
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    code_blocks(rest.split("\n## ").next().unwrap(), "sh")
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_manual_leads_from_empty_machines_to_psql() {
    let mut network = start_network("machines-manual", Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let operator = network.add("operator");
    let [configure, install, connect] = &scripts("Start on three machines")[..] else {
        panic!("the section must have three shell blocks");
    };
    assert!(install.lines().count() <= 3, "more than three commands for each machine");

    operator.run(configure);
    let mut services = Vec::new();
    for machine in &machines {
        output_of(
            Command::new("cp")
                .arg("-r")
                .arg(repository().join("operations"))
                .arg(machine.path(HOME)),
        );
        machine.run("mkdir -p target/release; ln -s /usr/local/bin/quorate target/release");
        operator.copy("quorate-cluster/server", machine, "server");
        for line in install.lines() {
            match line.split(' ').next().unwrap() {
                // The machines have the host's packages, and no systemd.
                "apt-get" => {}
                "systemctl" => services.push(start_service(machine)),
                _ => drop(machine.run(line)),
            }
        }
    }
    let printed = operator.run(connect);
    assert!(printed.contains("(1 row)") && printed.contains("PostgreSQL"), "{printed}");

    let psql = scripts("Connect applications").concat();
    let password = "export PGPASSWORD=$(cat quorate-cluster/operator/postgres.password)";
    let sql = "create table notes as select 42 answer; select answer from notes";
    assert_eq!(operator.run(&format!("{password}; {} -qAtXc '{sql}'", psql.trim())), "42");
    assert!(services.iter_mut().all(|service| service.exit_status().is_none()));
}
