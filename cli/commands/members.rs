//! `quorate members`.

use std::io::{self, Write};

use clap::Args;
use quorate_api::route::Route;
use quorate_runtime::hosts;
use quorate_status::members::{self, GroupReport, MemberReport};
use quorate_wire::wire::members::MemberRole;

use super::args::{Cluster, TargetArgs};
use crate::Outcome;
use crate::ui::print_json;
use crate::ui::table::{self, cell};

/// List the members of each protection group and any replacement in progress.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate members

A member is named by its position (A to H) and the incarnation of its disk, as in F#0. A joining
member receives writes but does not count in read quorums. A leaving member stays until the
replacement is complete.")]
pub(crate) struct MembersArguments {
    #[command(flatten)]
    target: TargetArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl MembersArguments {
    pub(crate) fn execute(self) -> Outcome {
        let target = self.target.target();
        let groups = match Cluster::of_target(&target)? {
            Some(cluster) => cluster.session()?.query(Route::Members)?,
            None => members::list(&target)?,
        };
        if self.json {
            return print_json(&groups);
        }
        Ok(groups.iter().try_for_each(|group| print(&mut io::stdout().lock(), group))?)
    }
}

fn print(out: &mut impl Write, group: &GroupReport) -> io::Result<()> {
    let state = match (group.settled, &group.change) {
        (true, None) => "settled",
        (true, Some(_)) => "joint",
        (false, _) => "not settled",
    };
    let quorums = group.quorums.join(" and ");
    writeln!(out, "group {}: membership {}, {state}: {quorums}", group.group, group.membership)?;
    if let Some((change, target)) = group.change.as_ref().zip(group.target) {
        writeln!(out, "replacement in progress: {change}, target LSN {target}")?;
    }
    let headings = ["member", "name", "zone", "address", "role", "state", ">SCL"];
    writeln!(out, "\n{}", table::render(headings, group.members.iter().map(row)))
}

fn row(member: &MemberReport) -> [String; 7] {
    let role = match member.role {
        MemberRole::Joining => "joining",
        MemberRole::Leaving => "leaving",
        MemberRole::Member => "member",
        MemberRole::Removed => "removed",
    };
    [
        format!("{}#{}", member.position, member.incarnation),
        cell(member.name.as_ref()),
        cell(member.zone.as_ref()),
        cell(member.address.map(hosts::display)),
        role.into(),
        member.state.clone(),
        member.scl.to_string(),
    ]
}
