//! `quorate up`.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt;

use clap::{Args, value_parser};
use quorate_backup::repository::Repository;
use quorate_backup::units::{Budget, Period};
use quorate_core::quorum::QuorumSet;
use quorate_postgres::instance::SizeRange;
use quorate_postgres::memory::MemorySize;
use quorate_proxy::certificate::CERTIFICATE_FILE;
use quorate_runtime::tls::{AUTHORITY_FILE, FOLDER};
use quorate_spec::cluster::{Absent, Moved};
use quorate_spec::compute::Optional;
use quorate_spec::database_settings::{
    parse_backtrack_window, parse_direct, parse_memory, parse_pause_after,
};
use quorate_spec::exit::ExitReason;
use quorate_spec::listen::{parse_address, parse_ip};
use quorate_spec::locate::{ClusterDir, program};
use quorate_spec::replicas::ReplicaSet;
use quorate_spec::{archive, clones};
use quorate_supervisor::events::{ProcessExit, SupervisorEvent};
use quorate_supervisor::up::{self, Startup, UpOptions};
use quorate_volume::config_file::WINDOW_LSNS_MAX;
use serde::Serialize;
use serde_json::{Value, json};
use signal_hook::consts::SIGKILL;

use super::args::DirArgs;
use super::backup::repository::BackupArgs;
use super::compute::ReplicaSizeArgs;
use super::repair::print_automatic;
use super::rules::RuleArgs;
use crate::Outcome;
use crate::error::fault_of;
use crate::ui::{print_json, table};

/// A flag's value that may also unset its setting. The alias keeps clap from making the value
/// optional.
pub(super) type Resettable<T> = Option<T>;

/// Start a cluster on this machine, in the foreground.
///
/// The cluster has six storage nodes in three zones, a writer and a standby writer. Processes that
/// exit are restarted, and nodes that lose their disks are replaced.
///
/// If the directory already holds a volume, that volume is opened. Four of its six nodes must
/// start.
///
/// QUORATE_POSTGRES_LOCALE and QUORATE_POSTGRES_ENCODING choose those of a new database.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate up
Then, in another terminal: quorate status

Ctrl-C, SIGTERM or `quorate down` shuts the cluster down. If this process is killed, the others
exit with it. The data stays in the cluster directory.")]
pub(crate) struct Up {
    #[command(flatten)]
    pub(super) dir: DirArgs,
    /// Pages per protection group of a new volume [default: 8388608]
    ///
    /// The volume grows by a group when a page beyond its end is written. With 0, it never grows.
    #[arg(long, value_name = "PAGES")]
    #[arg(help_heading = "Storage")]
    group_pages: Option<u64>,
    /// How far back the backtrack history of PostgreSQL reaches, such as 72h [default: unchanged;
    /// 24h if new]
    ///
    /// With a backup, its retention applies instead.
    #[arg(long, value_name = "DURATION|off", value_parser = parse_window)]
    #[arg(help_heading = "Storage")]
    backtrack_window: Option<Period>,
    /// How many LSNs the storage nodes keep for a backtrack [default: unchanged; 262144 if new]
    ///
    /// Each page write uses one, and up to 8 KiB on each node's disk.
    #[arg(long, value_name = "LSNS", value_parser = value_parser!(u64).range(1..=WINDOW_LSNS_MAX))]
    #[arg(help_heading = "Storage")]
    backtrack_window_lsns: Option<u64>,
    /// The disk space for the backtrack history, such as 20GB [default: unchanged; auto if new]
    ///
    /// With `auto`, it is a fifth of the file system, or three times the compressed database if
    /// that is more. A history that needs more is shortened.
    #[arg(long, value_name = "SIZE|auto")]
    #[arg(help_heading = "Storage")]
    backtrack_budget: Option<Budget>,
    /// Run no standby writer, which disables failover
    #[arg(long)]
    no_standby: bool,
    /// Do not restart processes or replace nodes automatically
    #[arg(long)]
    no_repair: bool,
    /// Run PostgreSQL on the volume, at this port [default: unchanged; if new, 5432 or a free port]
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true)]
    postgres: Option<Option<u16>>,
    /// The same as `--postgres=PORT`; takes precedence if both are given
    #[arg(long, value_name = "PORT")]
    #[arg(help_heading = "Connections")]
    port: Option<u16>,
    /// Create no database, and wait for `quorate region add`; implies `--postgres`
    #[arg(long, conflicts_with = "plain")]
    secondary: bool,
    /// The number of read replicas, which share the primary's storage [default: unchanged]
    #[arg(long, value_name = "COUNT")]
    #[arg(help_heading = "Capacity")]
    readers: Option<usize>,
    /// Serve reads from the standby writer too [default: unchanged; off if new]
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(conflicts_with = "no_standby")]
    #[arg(help_heading = "Capacity")]
    standby_reads: Option<bool>,
    /// The port of the read-only endpoint [default: unchanged; if new, 5433 or a free port]
    #[arg(long, value_name = "PORT")]
    #[arg(help_heading = "Connections")]
    readers_port: Option<u16>,
    /// Also accept remote PostgreSQL clients at this IP address, with TLS, on the same ports
    ///
    /// With 0.0.0.0, that is every address. This setting is not saved for later starts.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_ip)]
    #[arg(help_heading = "Connections")]
    listen: Option<IpAddr>,
    #[command(flatten)]
    rules: RuleArgs,
    /// Accept direct connections, starting at this port [default: unchanged; off if new]
    ///
    /// The address defaults to 127.0.0.1. The two writers use PORT and PORT+1, and each read
    /// replica uses the next two ports.
    #[arg(long, value_name = "[ADDRESS:]PORT|off", value_parser = parse_direct)]
    #[arg(allow_negative_numbers = true)]
    #[arg(help_heading = "Connections")]
    direct: Option<Resettable<SocketAddr>>,
    /// The memory from which PostgreSQL's buffers and the caches are sized, such as 4GB [default:
    /// unchanged; auto if new]
    ///
    /// With `auto`, it is the memory of the machine or its cgroup. `--size` takes precedence.
    #[arg(long, value_name = "SIZE|auto", value_parser = parse_memory, allow_hyphen_values = true)]
    #[arg(help_heading = "Capacity")]
    memory: Option<Resettable<MemorySize>>,
    /// The CPUs and the memory of the primary, such as 2cpu,4GB [default: unchanged; auto if new]
    ///
    /// With a range such as 0.5cpu,1GB..4cpu,16GB, its capacity follows its load. With `auto`, it
    /// has no limits.
    #[arg(long, value_name = "SIZE[..SIZE]|auto", allow_hyphen_values = true)]
    #[arg(help_heading = "Capacity")]
    size: Option<Optional<SizeRange>>,
    #[command(flatten)]
    replicas: ReplicaSizeArgs,
    /// Stop PostgreSQL after this long without a connection, such as 5m [default: unchanged; off
    /// if new]
    ///
    /// The next connection to an endpoint starts it again, and waits for that.
    #[arg(long, value_name = "DURATION|off", value_parser = parse_pause_after)]
    #[arg(allow_hyphen_values = true)]
    #[arg(help_heading = "Capacity")]
    pause_after: Option<Resettable<Period>>,
    /// Disable TLS: any client that reaches a port can read, write and take over the volume
    #[arg(long)]
    plain: bool,
    /// The address of the status page and metrics [default: a free port on 127.0.0.1]
    ///
    /// For all but /health, other machines need the token in the cluster directory's status.token.
    /// A port alone, such as 7400 or :7400, is on 127.0.0.1.
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = parse_address)]
    #[arg(default_value = "127.0.0.1:0", hide_default_value = true)]
    page: SocketAddr,
    /// Shut down when stdin closes, so that the cluster exits with its parent process
    #[arg(long)]
    leashed: bool,
    /// Print one line of JSON when the cluster is ready, and one for each later event
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    backup: BackupArgs,
}

fn parse_window(text: &str) -> Result<Period, String> {
    parse_backtrack_window(text)
        .map_err(|error| format!("{error}. For LSNs, use --backtrack-window-lsns"))
}

impl Up {
    /// Implies `--postgres`.
    pub(crate) fn with_postgres(self) -> Self {
        Self { postgres: Some(self.postgres.flatten()), ..self }
    }

    pub(crate) fn execute(self) -> Outcome {
        let options = UpOptions {
            group_pages: self.group_pages,
            backtrack_window: self.backtrack_window_lsns,
            backtrack_period: self.backtrack_window,
            backtrack_budget: self.backtrack_budget,
            backup: self.backup.changes(),
            no_standby: self.no_standby,
            no_repair: self.no_repair,
            postgres: self.postgres.is_some() || self.port.is_some() || self.secondary,
            secondary: self.secondary,
            port: self.port.or(self.postgres.flatten()),
            read_only_port: self.readers_port,
            replicas: self.readers,
            standby_reads: self.standby_reads,
            remote: self.listen,
            rules: self.rules.changes(),
            memory: self.memory,
            direct: self.direct,
            pause_after: self.pause_after,
            compute: self.replicas.changes(self.size),
            plain: self.plain,
            page: Some(self.page),
            exit_with_parent: self.leashed,
        };
        supervise(&self.dir, &options, self.json, &|| ())
    }
}

/// Runs a cluster and prints its events. Calls `after_startup` once it has printed the first.
pub(crate) fn supervise(
    dir: &ClusterDir,
    options: &UpOptions,
    is_json: bool,
    after_startup: &dyn Fn(),
) -> Outcome {
    let on_start = |startup: &Startup<'_>| {
        if is_json {
            print_startup_as_json(startup).map_err(|error| fault_of(&*error))?;
        } else {
            print_startup(&mut io::stdout().lock(), dir, options, startup)?;
        }
        after_startup();
        Ok(())
    };
    let on_event = |event| {
        let printed = if is_json { print_event_as_json(event) } else { print_event(dir, event) };
        printed.map_err(|error| fault_of(&*error))
    };
    up::run(&dir.directory, options, &on_start, &on_event)?;
    if is_json {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    clones::incomplete_notice(&dir.directory)
        .iter()
        .try_for_each(|text| writeln!(out, "{text}"))?;
    let (directory, up) = (dir.directory.display(), dir.command("up"));
    Ok(writeln!(out, "stopped. The data stays in {directory}; restart with `{up}`")?)
}

/// Prints one line of JSON that starts with the field `event`, followed by `fields`.
pub(super) fn print_json_event(event: &str, fields: &Value) -> Outcome {
    #[derive(Serialize)]
    struct Line<'a> {
        event: &'a str,
        #[serde(flatten)]
        fields: &'a Value,
    }
    print_json(&Line { event, fields })
}

fn print_startup_as_json(startup: &Startup<'_>) -> Outcome {
    let absent = startup.absent.iter().map(|it| json!({"name": it.name, "why": it.why}));
    let fields = json!({
        "seconds": startup.elapsed.as_secs_f64(),
        "is_new": startup.is_new,
        "page": format!("http://{}/", startup.page),
        "cluster": startup.file,
        "absent": absent.collect::<Vec<_>>(),
        "impaired": startup.impaired,
    });
    // Without a write quorum, the volume is not open yet.
    print_json_event(if startup.is_open { "ready" } else { "waiting" }, &fields)
}

fn print_event_as_json(event: SupervisorEvent) -> Outcome {
    let named = |name: String| json!({"name": name, "problem": null});
    let (event, fields) = match event {
        SupervisorEvent::Exited(exit) => {
            let ProcessExit { name, status, again, .. } = &exit;
            let (status, again) = (status.to_string(), format!("{} {again}", program()));
            (
                "ended",
                json!({"name": name, "status": status, "words": exit.words(), "again": again}),
            )
        }
        SupervisorEvent::Restarted(name) => ("started", named(name)),
        SupervisorEvent::Failed(name, error) => {
            ("failed", json!({"name": name, "problem": error.to_string()}))
        }
        SupervisorEvent::LogLost(name) => ("forgetful", named(name)),
        SupervisorEvent::Replacing(Some(name)) => ("replacing", named(name)),
        SupervisorEvent::Replacing(None) => ("resumed", named(String::new())),
        SupervisorEvent::Repair(progress) => return print_automatic(progress, true),
        SupervisorEvent::QuorumLost(names) => ("beyond", named(names.join(" "))),
        SupervisorEvent::Provided(name) => ("provided", json!({"names": [name]})),
        SupervisorEvent::Retired(names) => ("retired", json!({"names": names})),
        SupervisorEvent::Started(_)
        | SupervisorEvent::Paused(_)
        | SupervisorEvent::Unmounting(_)
        | SupervisorEvent::Stopping => return Ok(()),
    };
    print_json_event(event, &fields)
}

fn print_event(dir: &ClusterDir, event: SupervisorEvent) -> Outcome {
    let text = match event {
        SupervisorEvent::Started(_) => return Ok(()),
        SupervisorEvent::Exited(exit) => {
            return Ok(print_exit(&mut io::stdout().lock(), dir, &exit)?);
        }
        SupervisorEvent::Restarted(name) => format!("{name} restarted"),
        SupervisorEvent::Failed(name, error) => format!("cannot restart {name}: {error}"),
        SupervisorEvent::LogLost(name) => {
            format!("\n{name} was stopped: its log is missing from its directory")
        }
        SupervisorEvent::Replacing(Some(name)) => format!("replacing {name} with a new node:"),
        SupervisorEvent::Replacing(None) => "\nA group has too few nodes; adding new ones:".into(),
        SupervisorEvent::Repair(progress) => return print_automatic(progress, false),
        SupervisorEvent::QuorumLost(names) => describe_lost_quorum(dir, &names),
        SupervisorEvent::Paused(true) => {
            format!("\nAutomatic repair is paused until `{}`", dir.command("repair --resume"))
        }
        SupervisorEvent::Paused(false) => "\nAutomatic repair is resumed".into(),
        SupervisorEvent::Provided(name) => format!("\n{name} started as a replacement node"),
        SupervisorEvent::Retired(names) => {
            format!("\n{} removed from the cluster", names.join(", "))
        }
        SupervisorEvent::Unmounting(at) => format!("syncing and unmounting {} ...", at.display()),
        SupervisorEvent::Stopping => "stopping the writers and the nodes ...".into(),
    };
    Ok(writeln!(io::stdout(), "{text}")?)
}

fn print_startup(
    out: &mut impl Write,
    dir: &ClusterDir,
    options: &UpOptions,
    startup: &Startup<'_>,
) -> io::Result<()> {
    let &Startup { file, is_new, elapsed, page, .. } = startup;
    let directory = &dir.directory;
    let age = if is_new { "new" } else { "existing" };
    let state = if startup.is_open { "ready" } else { "NOT OPEN, processes started" };
    let (volume, seconds) = (&file.volume, elapsed.as_secs_f64());
    writeln!(
        out,
        "volume {volume} ({age}) in {}, {state} in {seconds:.2} s\n",
        directory.display()
    )?;
    let rows = file.nodes.iter().chain(file.writers()).map(|it| {
        let (zone, pid) = (table::cell(it.zone.as_ref()), table::cell(it.pid));
        let own = directory.join(&it.name).display().to_string();
        [it.name.clone(), zone, it.address.to_string(), pid, own]
    });
    writeln!(out, "{}", table::render(["name", "zone", "address", "pid", "directory"], rows))?;
    for Moved { name, from, to } in startup.moved {
        writeln!(out, "\n  {name} listens at {to}, because {from} is in use")?;
    }
    for name in startup.elsewhere {
        writeln!(out, "\n  {name} was already running and is left as it is")?;
    }
    for Absent { name, why } in startup.absent {
        writeln!(out, "\nWARNING: {name} is not running: {why}")?;
    }
    for name in startup.impaired {
        writeln!(
            out,
            "\n  {name} is impaired: its log was damaged, so it does not count towards a quorum \
             until its peers have repaired it. See {}",
            directory.join(name).join("messages.txt").display()
        )?;
    }
    if let Some(primary) = file.postgres {
        writeln!(out, "\nPostgreSQL: {primary} (connections wait until the primary has started)")?;
        if options.secondary && is_new {
            let add = format!("quorate region add NAME {} --dir PRIMARY", directory.display());
            writeln!(out, "            empty until you run `{add}` in the primary region")?;
        }
        if let Ok(Some(idle)) = dir.settings().map(|it| it.pause_after) {
            writeln!(out, "            pauses after {idle} without a connection")?;
        }
        if let Some(ReplicaSet { address, names }) = ReplicaSet::of(file) {
            let has_more = !options.no_standby && dir.settings().is_ok_and(|it| it.standby_reads);
            let more = if has_more { ", and the standby" } else { "" };
            writeln!(out, "Read-only:  {address} (read replicas: {}{more})", names.len())?;
            if let Some(ip) = options.remote {
                let [writes, reads] = [primary, address].map(|it| SocketAddr::new(ip, it.port()));
                writeln!(out, "Remote:     {writes}, read-only {reads} (TLS required by default)")?;
                let folder = directory.join(FOLDER);
                if !folder.join(CERTIFICATE_FILE).exists() && !ip.is_unspecified() {
                    writeln!(
                        out,
                        "To verify the server, copy {} to the client and run:\n  psql \"host={ip} \
                         port={} user=postgres sslmode=verify-full sslrootcert={AUTHORITY_FILE}\"",
                        folder.join(AUTHORITY_FILE).display(),
                        primary.port()
                    )?;
                }
            }
        }
    }
    if let Some(policy) = archive::policy(dir).ok().flatten().filter(|it| it.budget.is_none()) {
        let encryption =
            if policy.settings.key_file.is_some() { "encrypted" } else { "not encrypted" };
        let url = &policy.settings.url;
        writeln!(out, "Backup:     {url} (retention: {}, {encryption})", policy.retention)?;
        if let Err(error) = Repository::check_secrets(&policy.settings) {
            writeln!(out, "\nWARNING: nothing is being backed up: {error}")?;
        }
    }
    writeln!(out, "\nStatus page: http://{page}/\n\nIn another terminal:\n")?;
    let commands = match file.postgres {
        Some(_) => ["pg psql", "pg status", "top"],
        None => ["top", "write 7 \"hello, quorum\"", "read 7 --strict"],
    };
    for command in commands {
        writeln!(out, "  {}", dir.command(command))?;
    }
    writeln!(out, "\nStop the cluster with Ctrl-C or `{}`. The data is kept.", dir.command("down"))
}

fn print_exit(out: &mut impl Write, dir: &ClusterDir, exit: &ProcessExit) -> io::Result<()> {
    let ProcessExit { name, status, again, .. } = exit;
    let words = exit.words();
    if status.success() {
        writeln!(out, "\n{name} stopped on request; the cluster keeps running")?;
    } else {
        writeln!(out, "\n{name} exited ({status}); the cluster keeps running")?;
        // The output of a killed process does not explain its exit.
        if !words.is_empty() && status.signal() != Some(SIGKILL) {
            writeln!(out, "Its last output:")?;
            words.lines().try_for_each(|line| writeln!(out, "  {line}"))?;
        }
    }
    match (exit.restart, exit.reason) {
        (Some(_), Some(ExitReason::DiskLost)) => writeln!(out, "Its disk is lost: replacing it"),
        (Some(delay), Some(ExitReason::DiskFull)) => {
            writeln!(out, "Its disk is full. Restarting it in {:.1} s", delay.as_secs_f64())
        }
        (Some(delay), _) => writeln!(out, "Restarting it in {:.1} s", delay.as_secs_f64()),
        (None, _) if !dir.directory.join(name).exists() => {
            writeln!(out, "Its directory is missing: replace it with `{}`", dir.command("repair"))
        }
        (None, Some(ExitReason::Fenced)) => {
            writeln!(out, "It was fenced and stays down. To take over: {} {again}", program())
        }
        (None, _) => writeln!(out, "To restart it, run in another terminal: {} {again}", program()),
    }
}

fn describe_lost_quorum(dir: &ClusterDir, names: &[String]) -> String {
    let spare = QuorumSet::AURORA.members().saturating_sub(QuorumSet::AURORA.read());
    let lost = names.join(", ");
    match names.len().saturating_sub(spare) {
        0 => format!(
            "\nThe disks of {lost} are lost, so there is no write quorum. Any three current \
             members hold all acknowledged writes. Restore one of the disks or, if they are \
             permanently lost, run `{}`",
            dir.command(&format!("repair --lost {}", names.join(" ")))
        ),
        missing => format!(
            "\nThe disks of {lost} are lost. Fewer than three nodes may not hold all acknowledged \
             writes: restore {missing} of the disks with their latest contents"
        ),
    }
}
