//! Compares whom the endpoints admit, on every path, with a stock server that has the same rules.

use std::fs;

use serde_json::Value;

use super::deployment::{BUNDLE, Deployment, configure, install};
use crate::support::machines::{
    Family, Login, Machine, Network, Service, output_of, start_network,
};
use crate::support::wait_long_until;

/// The clients are 10.0.200.1 and 10.0.201.1, and fd00::200:1 and fd00::201:1.
const RULES: &str = "local all all scram-sha-256
host all banned 10.0.200.1/32 reject
host all banned fd00::201:1/128 reject
host all banned all scram-sha-256
hostssl all encrypted all scram-sha-256
hostnossl all plain all scram-sha-256
hostssl all certified all cert
hostssl all both all scram-sha-256 clientcert=verify-full
host all trusted 10.0.201.0/24 trust
host all trusted fd00::200:0/112 trust
host all near 127.0.0.1/32 trust
host shop +staff 10.0.0.0 255.255.0.0 md5
host sameuser all ::/0 scram-sha-256
hostssl all postgres all scram-sha-256
";

const ROLES: [&str; 9] =
    ["banned", "encrypted", "plain", "certified", "both", "trusted", "near", "clerk", "shop"];

/// The parameters of each login. Without a password, it is the role's name.
const LOGINS: [&str; 20] = [
    "user=banned",
    "user=banned sslmode=disable",
    "user=encrypted channel_binding=require",
    "user=encrypted ssl_max_protocol_version=TLSv1.2 channel_binding=require",
    "user=encrypted password=wrong",
    "user=encrypted sslmode=disable",
    "user=plain sslmode=require",
    "user=plain sslmode=disable",
    "user=plain sslmode=prefer",
    "user=certified",
    "user=certified sslcert=certified.pem sslkey=certified.pem",
    "user=certified sslcert=both.pem sslkey=both.pem",
    "user=both sslcert=both.pem sslkey=both.pem",
    "user=both sslcert=both.pem sslkey=both.pem password=wrong",
    "user=trusted password=wrong",
    "user=near",
    "user=clerk dbname=shop",
    "user=clerk",
    "user=shop dbname=shop",
    "user=unknown",
];

const SESSION: &str = "select current_user, inet_client_addr(), ssl, version, client_dn, \
    current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_count') \
    from pg_stat_ssl where pid = pg_backend_pid()";

const CERTIFICATES: &str = "
key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
openssl req -x509 $key -subj /CN=authority -keyout ca.key -out ca.crt
for name in certified both server; do
    openssl req -x509 $key -subj /CN=$name -CA ca.crt -CAkey ca.key -keyout key -out crt
    cat crt key >$name.pem
    chmod 600 $name.pem
done";

const HINT: &str = "none reaches the server here";

/// The machine of the clients, and that of the stock server.
struct Reference {
    clients: Machine,
    stock: Machine,
    _server: Service,
    /// The outcomes on the stock server.
    expected: Vec<String>,
}

/// Gives `machine` the IPv6 address that corresponds to its IPv4 address.
fn add_ipv6(machine: &Machine) {
    machine.run(&format!("ip address add {}/64 dev eth0 nodad", addresses(machine)[1]));
}

fn addresses(machine: &Machine) -> [String; 2] {
    let own = machine.address().to_string();
    [own.clone(), format!("fd00::{}:1", own.split('.').nth(2).unwrap())]
}

/// Runs `sql` with the `psql` that `command` starts.
fn execute(machine: &Login, command: &str, sql: &str) -> String {
    let script = format!("printenv SQL | {command} -qAtX -v ON_ERROR_STOP=1");
    output_of(machine.shell(&script).env("SQL", sql))
}

/// Returns the statements that create the roles, and install the rules and the settings.
fn setup(authority: &str) -> String {
    let roles = ROLES.map(|role| format!("create role \"{role}\" login password '{role}';"));
    let file = |name: &str, text: &str| {
        format!("copy (select string_to_table('{text}', e'\\n')) to program 'cat >{name}';")
    };
    let own = "local all quorate peer map=quorate\nlocal replication quorate peer map=quorate\n\
        host all quorate all reject\nhost replication quorate all reject\n";
    format!(
        "{} create role staff role clerk; create database shop; {} {}
        alter system set ssl_ca_file = 'ca.crt'; alter system set tcp_keepalives_idle = 600;
        alter system set log_line_prefix = 'from %h '; select pg_reload_conf();",
        roles.concat(),
        file("ca.crt", authority),
        file("pg_hba.conf", &format!("{own}{RULES}")),
    )
}

impl Reference {
    const PSQL: &str = "setpriv --reuid=postgres --regid=postgres --clear-groups \
        env HOME=/tmp PGPASSWORD=stock psql -h /tmp -U postgres";

    fn start(network: &mut Network) -> Self {
        let [clients, stock] = ["clients", "stock"].map(|name| network.add(name));
        for number in [200, 201] {
            clients.run(&format!(
                "ip address add 10.0.{number}.1/16 dev eth0
                 ip address add fd00::{number}:1/64 dev eth0 nodad"
            ));
        }
        add_ipv6(&stock);
        clients.run(CERTIFICATES);
        clients.copy("server.pem", &stock, "/tmp/server.pem");
        let as_postgres = "setpriv --reuid=postgres --regid=postgres --clear-groups env -C /tmp";
        stock.run(&format!(
            "chown postgres /tmp/server.pem; echo stock >/tmp/password
             {as_postgres} initdb -N --pwfile=password data"
        ));
        let command = format!(
            "{as_postgres} postgres -D data -h * -k /tmp -F -l \
             --ssl-cert-file=/tmp/server.pem --ssl-key-file=/tmp/server.pem"
        );
        let _server = stock.start("postgres", &Vec::from_iter(command.split_whitespace()));
        let is_ready = || stock.shell("pg_isready -h /tmp").output().unwrap().status.success();
        wait_long_until("the stock server is up", is_ready);
        let mut reference = Self { clients, stock, _server, expected: Vec::new() };
        execute(&reference.stock, Self::PSQL, &reference.setup());
        reference.expected = reference.outcomes(&reference.stock, 5432);
        for sample in ["certified|fd00::201:1|t|TLSv1.3|/CN=certified|600|9", "plain|10.0.200.1|f"]
        {
            assert!(reference.expected.concat().contains(sample), "{:#?}", reference.expected);
        }
        reference
    }

    fn setup(&self) -> String {
        setup(&fs::read_to_string(self.clients.path("ca.crt")).unwrap())
    }

    /// Returns a script that prints the outcome of a login on one line.
    fn login(host: &str, port: u16, parameters: &str) -> String {
        let role = parameters.split(['=', ' ']).nth(1).unwrap();
        format!(
            "PGPASSWORD={role} psql -qAtXwc \"$SQL\" 'host={host} port={port} dbname=postgres \
             sslmode=require {parameters}' 2>&1 | sed 's/.*failed: //' | tr '\\n' ' '; echo\n"
        )
    }

    fn run(&self, script: &str) -> String {
        output_of(self.clients.shell(script).env("SQL", SESSION))
    }

    /// Returns the outcome of each of [`LOGINS`] from each address.
    fn outcomes(&self, server: &Machine, port: u16) -> Vec<String> {
        let mut script = String::new();
        for number in [200, 201] {
            let sources = [format!("10.0.{number}.1"), format!("fd00::{number}:1")];
            for (host, source) in addresses(server).iter().zip(sources) {
                script += &format!("ip route replace {host} dev eth0 src {source}\n");
                script.extend(LOGINS.map(|parameters| Self::login(host, port, parameters)));
            }
        }
        self.run(&script).lines().map(|line| line.trim().to_owned()).collect()
    }

    /// Checks the endpoint at `port` of `server`. If that terminates TLS for a `reason`, a client
    /// certificate must count as missing, and the refusal must say why.
    fn compare(&self, server: &Machine, port: u16, reason: Option<&str>) {
        let found = self.outcomes(server, port);
        assert_eq!(found.len(), 4 * LOGINS.len());
        let without_certificate = LOGINS.iter().position(|login| *login == "user=certified");
        for ((login, expected), found) in LOGINS.iter().cycle().zip(&self.expected).zip(found) {
            let (outcome, hint) = found.split_once(" HINT:").unwrap_or((&found, ""));
            let place = format!("{login} at {}:{port}: {found}", server.name);
            match reason.filter(|_| login.contains("sslcert")) {
                Some(reason) => {
                    assert_eq!(outcome, self.expected[without_certificate.unwrap()], "{place}");
                    assert!(hint.contains(HINT) && hint.contains(reason), "{place}");
                }
                None => assert_eq!(outcome, expected, "{place}"),
            }
        }
        self.check_keepalives(server, port);
    }

    fn check_keepalives(&self, server: &Machine, port: u16) {
        let host = &addresses(server)[0];
        let script = format!(
            "PGPASSWORD=encrypted exec psql 'host={host} port={port} user=encrypted \
             dbname=postgres' -c 'select pg_sleep(60)'"
        );
        let mut session = self.clients.start("session", &["sh", "-c", &script]);
        wait_long_until("a keepalive is due within 600 s", || {
            server.run(&format!("ss -Htno sport = :{port}")).contains("keepalive,9min")
        });
        // This sends a cancel request, once the query runs.
        let interrupt = format!("kill -INT {} || true", session.pid);
        wait_long_until("the query is cancelled", || {
            self.clients.run(&interrupt);
            session.exit_status().is_some()
        });
        assert!(!session.exit_status().unwrap().success());
    }

    /// Waits until the endpoint refuses TLS 1.2, and checks that it admits TLS 1.3.
    fn check_minimum_version(&self, server: &Machine, port: u16) {
        let host = &addresses(server)[0];
        let login = |parameters| self.run(&Self::login(host, port, parameters));
        wait_long_until("TLS 1.2 is refused", || {
            let outcome = login("user=encrypted ssl_max_protocol_version=TLSv1.2");
            outcome.contains("protocol version") || outcome.contains("ssl_min_protocol_version")
        });
        assert!(login("user=encrypted").starts_with("encrypted|"));
    }
}

const MINIMUM_VERSION: &str =
    "alter system set ssl_min_protocol_version = 'TLSv1.3'; select pg_reload_conf()";

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn every_machines_endpoints_admit_what_a_stock_server_does() {
    let mut network = start_network("admission-machines", Family::V4);
    let reference = Reference::start(&mut network);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let operator = network.add("operator");
    machines.iter().for_each(add_ipv6);
    configure(&operator, "cluster", &machines, "");
    operator.run("sed -i 's/^host = .*/&\\nlisten = \"::\"/' cluster/*/quorate.toml");
    let services = install(&operator, "cluster", &machines);
    let deployment = Deployment { network, machines, services, operator };
    deployment.init();
    let psql = format!("quorate pg psql --config {BUNDLE}/quorate.toml");
    execute(&deployment.operator, &psql, &reference.setup());
    let index = deployment.primary();
    let [own, other, third] = [0, 1, 2].map(|step| &deployment.machines[(index + step) % 3]);
    reference.compare(own, 5432, None);
    reference.compare(other, 5432, None);
    reference.compare(other, 5433, Some("reader endpoint"));
    let log = own.run("cat /var/lib/quorate/*/postgres.log");
    assert!(log.contains("from fd00::201:1 FATAL:  pg_hba.conf rejects"), "{log}");

    // Only the server's own loopback address is 127.0.0.1.
    let near = |machine: &Machine| {
        output_of(
            machine.shell(&Reference::login("127.0.0.1", 5432, "user=near")).env("SQL", SESSION),
        )
    };
    assert!(near(own).starts_with("near|127.0.0.1|"), "{}", near(own));
    let refusal = format!("no pg_hba.conf entry for host \"{}\"", other.address());
    assert!(near(other).contains(&refusal), "{}", near(other));

    deployment.quorate(&format!("pg reader add --machine {}", other.name));
    for machine in [other, third] {
        let client =
            format!("PGPASSWORD=encrypted psql -h {} -p 5433 postgres encrypted", machine.host());
        wait_long_until("the replica gets clients", || {
            execute(&reference.clients, &client, "select pg_is_in_recovery()") == "t"
        });
        reference.compare(machine, 5433, Some("reader endpoint"));
    }
    execute(&deployment.operator, &psql, MINIMUM_VERSION);
    for (machine, port) in [(own, 5432), (other, 5432), (other, 5433)] {
        reference.check_minimum_version(machine, port);
    }
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_paused_cluster_and_a_secondary_region_admit_what_a_stock_server_does() {
    let mut network = start_network("admission-local", Family::V4);
    let reference = Reference::start(&mut network);
    let machine = network.add("db");
    add_ipv6(&machine);
    let up = |name: &str, options: &str| {
        let command = format!("quorate up --dir {name} --listen :: --memory 512MB {options}");
        let service = machine.start(name, &Vec::from_iter(command.split(' ')));
        wait_long_until("the cluster has started", || service.log().contains("Status page"));
        service
    };
    let _east = up("east", "--postgres=5432 --readers-port=5433 --pause-after=1s");
    execute(&machine, "quorate pg psql --dir east", &reference.setup());
    for (port, reason) in [(5432, "may pause"), (5433, "reader endpoint")] {
        wait_long_until("it is paused", || {
            let status = machine.run("quorate pg status --dir east --json");
            status.parse::<Value>().unwrap()["pause"]["is_paused"] == true
        });
        reference.compare(&machine, port, Some(reason));
    }

    let _west = up("west", "--postgres=6432 --readers-port=6433 --secondary");
    wait_long_until("the new cluster waits", || {
        let status = machine.shell("quorate region status --dir west --json").output().unwrap();
        serde_json::from_slice::<Value>(&status.stdout).unwrap()["role"] == "empty"
    });
    machine.run("quorate region add west west --dir east; quorate pg reader add --dir west");
    reference.compare(&machine, 6432, Some("another region"));
    wait_long_until("the replica gets clients", || {
        let psql = "quorate pg psql --dir west --read-only";
        execute(&machine, psql, "select pg_is_in_recovery()") == "t"
    });
    reference.compare(&machine, 6433, Some("reader endpoint"));
    execute(&machine, "quorate pg psql --dir east", MINIMUM_VERSION);
    reference.check_minimum_version(&machine, 6432);
}
