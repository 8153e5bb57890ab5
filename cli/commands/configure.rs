//! `quorate configure`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_proxy::certificate::parse_name;
use quorate_supervisor::configure::{self, Configured, NewMachine};

use crate::Outcome;
use crate::ui::table;

/// Generate the configuration and the certificates of a cluster on several machines.
///
/// This writes quorate.toml, and two bundles: `server` for every machine, and `operator` for those
/// who run commands. Without hosts, it checks the file, renews the certificates and rewrites the
/// bundles. A postgres.pem from another authority is kept. `quorate apply` gives the result to a
/// running cluster.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate configure db1.example.com db2.example.com db3.example.com
With zones: quorate configure 10.0.1.1=east 10.0.1.2=east 10.0.2.1=west fd00::3=north
From a local cluster: quorate configure --from ./quorate-data db1 db2 db3
To renew the certificates: quorate configure")]
pub(crate) struct Configure {
    /// The machines, by host name or IP address. Without zones, they take a, b and c in turn
    #[arg(value_name = "HOST[=ZONE]")]
    machines: Vec<NewMachine>,
    /// The directory for the files. It holds the key of the certificate authority
    #[arg(long, value_name = "DIR", default_value = "quorate-cluster")]
    #[arg(value_parser = super::values::directory())]
    into: PathBuf,
    /// Grow this local cluster, which runs on the first HOST. Its data, settings and password are
    /// kept
    #[arg(long, value_name = "DIR", requires = "machines")]
    from: Option<PathBuf>,
    /// A further name by which clients connect, such as that of a load balancer. It is saved as
    /// `client_names` in a new quorate.toml
    #[arg(long = "name", value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
    names: Vec<String>,
}

impl Configure {
    pub(crate) fn execute(self) -> Outcome {
        let Configured { config, server, operator } =
            configure::run_from(&self.into, &self.machines, &self.names, self.from.as_deref())?;
        let rows = config.machines.iter().map(|it| {
            let priority = if it.is_writer { it.priority.to_string() } else { "-".into() };
            let (nodes, replicas) = (it.nodes.to_string(), it.replicas.to_string());
            [it.name.clone(), it.host.to_string(), it.zone.clone(), nodes, priority, replicas]
        });
        let headings = ["machine", "host", "zone", ">nodes", ">priority", ">replicas"];
        let (path, server, operator) =
            (config.path.display(), server.display(), operator.display());
        let next = match self.machines.is_empty() {
            true => "If the cluster is running, run `quorate apply`. Otherwise:\n",
            false => "",
        };
        let growth = self.from.iter().zip(&config.machines).map(|(local, first)| {
            format!(
                "Start {} last, with `--dir {}`. That takes the local cluster over, with one \
                 restart of PostgreSQL, and cannot be undone.\n",
                first.name,
                local.display()
            )
        });
        let growth: String = growth.collect();
        let init = if growth.is_empty() { "`quorate pg init` creates the database.\n" } else { "" };
        Ok(writeln!(
            io::stdout(),
            "{path} describes volume {}:\n\n{}\n\n\
             {next}\
             On every machine, install {server} as /etc/quorate (operations/install does), and \
             run `quorate serve`.\n\
             {growth}\
             For commands, set QUORATE_CONFIG to the quorate.toml in {operator}.\n\
             {init}\
             Keep {} private: its key can issue any certificate.",
            config.volume,
            table::render(headings, rows),
            self.into.display()
        )?)
    }
}
