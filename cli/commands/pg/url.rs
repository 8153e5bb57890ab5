//! `quorate pg url`.

use clap::{Args, ValueEnum};
use quorate_postgres::USER;
use quorate_runtime::tls::{AUTHORITY_FILE, FOLDER};
use quorate_spec::connection::Connection;
use quorate_spec::database;
use serde_json::json;

use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::ui::{notice, print_result};

/// Print connection strings with which a client survives the loss of a machine.
///
/// They have no password. Copy the file that `sslrootcert` names to the client's machine.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg url
Example: psql \"$(quorate pg url libpq --user app --database shop)\"")]
pub(super) struct PgUrl {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print only the string for this kind of driver
    #[arg(value_enum, conflicts_with = "json")]
    driver: Option<Driver>,
    /// Connect to the reader endpoint
    #[arg(long)]
    read_only: bool,
    /// The role
    #[arg(long, value_name = "NAME", default_value = USER)]
    user: String,
    /// The database [default: the role's name]
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Driver {
    /// Keywords, for psql, psycopg and other clients of libpq
    Libpq,
    /// The same as a URL
    Uri,
    /// pgJDBC. A statement fails if the server sends nothing for 4 s
    Jdbc,
    /// pgx. Give each statement a deadline
    Pgx,
    /// node-postgres: one URL for each machine. A statement fails after 6 s
    Node,
}

impl PgUrl {
    pub(super) fn execute(self) -> Outcome {
        let endpoint = match self.cluster.select()? {
            Cluster::Machines(config) => config.connection(self.read_only),
            Cluster::Local(dir) => {
                let (file, address) = database::running(&dir)?;
                let address = file.read_only.filter(|_| self.read_only).unwrap_or(address);
                let authority = dir.directory.join(FOLDER).join(AUTHORITY_FILE);
                Connection::new(vec![address.ip().to_string()], address.port(), authority)
            }
        };
        let own = Connection { user: self.user, database: self.database, ..endpoint };
        let (libpq, uri, jdbc, pgx, node) =
            (own.libpq(), own.uri(), own.jdbc(), own.pgx(), own.node());
        let all = json!({"libpq": libpq, "uri": uri, "jdbc": jdbc, "pgx": pgx, "node": node});
        let text = match self.driver {
            Some(Driver::Libpq) => libpq,
            Some(Driver::Uri) => uri,
            Some(Driver::Jdbc) => jdbc,
            Some(Driver::Pgx) => pgx,
            Some(Driver::Node) => node.join("\n"),
            None => {
                let node = node.join("\n       ");
                format!("libpq  {libpq}\nuri    {uri}\njdbc   {jdbc}\npgx    {pgx}\nnode   {node}")
            }
        };
        print_result(self.json, &all, &text)?;
        if !self.json && matches!(self.driver, None | Some(Driver::Jdbc | Driver::Node)) {
            notice("socketTimeout and query_timeout also end a statement that takes that long");
        }
        Ok(())
    }
}
