//! `cairn raft`: lists Raft members, changes the voters and transfers leadership. Requests go to the leader if it is reachable.

mod clock;

use std::process::ExitCode;

use cairn_admin_api::api::node::DIVERGED_REMEDY;
use cairn_admin_api::api::raft::{self, RaftRole, RaftStatus};
use cairn_admin_api::client::{Client, ClientError, Failover, Target};
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::cluster::print_no_quorum;
use crate::output::{self, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// List Raft members with their role and replication lag
    ///
    /// Exit code: 0 on success, 3 if there is no quorum and the list may be stale, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn raft status")]
    Status(ConnectionArgs),
    /// Promote a member to voter once it has caught up
    ///
    /// This also reverses `cairn raft rm`.
    #[command(after_help = "Example:\n  cairn raft add 17")]
    Add(MemberArgs),
    /// Demote a voter and exclude its node from voting until `cairn raft add`
    ///
    /// Another node is promoted first; the command fails if there is none. The demoted node continues to replicate the log and to
    /// serve requests. A member that is down is removed permanently: if its node returns, it gets a new member id and no vote.
    #[command(after_help = "Examples:\n  cairn raft rm 17\n  cairn raft rm 17 --allow-fewer-voters")]
    Rm {
        /// Proceed even if no other node can be promoted, which reduces fault tolerance
        #[arg(long)]
        allow_fewer_voters: bool,
        #[command(flatten)]
        args: MemberArgs,
    },
    /// Transfer leadership to another voter and wait for it to take over
    #[command(after_help = "Example:\n  cairn raft transfer 10.0.0.2:7000")]
    Transfer(MemberArgs),
    /// Confirm that the clock is right, and correct the time in the log
    ///
    /// After a clock was ahead, this sets the log's date back. In a cluster, a majority of the clocks must agree.
    ///
    /// A single server cannot tell downtime from a clock that was set forward, so its object locks, lifecycle rules and history
    /// end late by the gap. --was-off or --was-behind removes that delay.
    #[command(after_help = "Examples:\n  cairn raft confirm-clock --dry-run\n  cairn raft confirm-clock --was-off")]
    ConfirmClock(clock::ConfirmClockArgs),
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// The member's id or its node's name or address, as shown by `cairn raft status`
    member: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: RaftCommand) -> anyhow::Result<ExitCode> {
    let connection = match &command {
        RaftCommand::Status(connection) => connection,
        RaftCommand::ConfirmClock(args) => return clock::run(args).await,
        RaftCommand::Add(args) | RaftCommand::Rm { args, .. } | RaftCommand::Transfer(args) => &args.connection,
    };
    let client = connection.client()?;
    let (target, mut status) = match (find_leader(&client).await, &command) {
        (Err(error), RaftCommand::Status(_)) => {
            return print_no_quorum(connection.json, error, |report| render(&report.raft));
        }
        (result, _) => result?,
    };
    let request = match &command {
        RaftCommand::Status(_) | RaftCommand::ConfirmClock(_) => None,
        RaftCommand::Add(args) => Some(raft::RaftCommand::AddVoter { member: status.find(&args.member)? }),
        &RaftCommand::Rm { allow_fewer_voters, ref args } => {
            Some(raft::RaftCommand::RemoveVoter { member: status.find(&args.member)?, allow_fewer_voters })
        }
        RaftCommand::Transfer(args) => {
            let member = status.find(&args.member)?;
            anyhow::ensure!(
                status.is_leader(),
                "member {} is not the leader: send this command to the leader (see `cairn raft status`)",
                status.member
            );
            Some(raft::RaftCommand::TransferLeadership { member })
        }
    };
    if let Some(request) = request {
        status = client.call_target(target, endpoints::CHANGE_RAFT, &request).await?;
    }
    output::print(connection.json, &status, render(&status))?;
    Ok(ExitCode::SUCCESS)
}

/// The leader with its Raft status or, if the leader cannot be reached, the first follower that responds.
async fn find_leader(client: &Client) -> Result<(&Target, RaftStatus), ClientError> {
    let (mut failover, mut follower, mut last_error) = (Failover::new(client.targets()), None, None);
    loop {
        let target = match failover.next().await {
            Ok(target) => target,
            Err(error) => return follower.ok_or_else(|| last_error.unwrap_or(error)),
        };
        match client.call_target(target, endpoints::GET_RAFT, &Empty {}).await {
            Ok(status) if status.is_leader() => return Ok((target, status)),
            Ok(status) => follower = follower.or(Some((target, status))),
            Err(error) if error.should_try_another_node() => last_error = Some(error),
            Err(error) => return Err(error),
        }
    }
}

fn render(status: &RaftStatus) -> String {
    let mut text = Text::default();
    let leader = status
        .leader
        .map_or_else(|| "there is no leader".to_owned(), |leader| format!("member {leader} is the leader"));
    text.line(format!("{leader} in term {} (reported by member {})", status.term, status.member));
    text.line(format!(
        "log {} to {}, applied {}, checkpoint {}, state machine version {}",
        status.purged_index + 1,
        status.last_index,
        status.applied_index,
        status.checkpoint_index,
        status.state_machine_version
    ));
    for finding in status.clock.findings() {
        text.line(finding.to_string());
    }
    let mut table = Table::new(&["NODE", "MEMBER", "ROLE", "MATCHED", "LAG", "LAST CONTACT"]);
    for member in &status.members {
        table.row(&[
            member.name.as_ref().or(member.address.as_ref()).unwrap_or(&member.node),
            &member.member.to_string(),
            &member.role.to_string(),
            &or_dash(member.matched_index),
            &or_dash(member.lag),
            &or_dash(member.last_contact_ms.map(|ms| format!("{ms} ms ago"))),
        ]);
    }
    text.append(&table.align_right(3..=5).render());
    for (member, progress) in status.members.iter().filter_map(|member| Some((member.member, member.snapshot?))) {
        text.line(format!("member {member} is receiving a snapshot: {progress}"));
    }
    for member in status.members.iter().filter(|member| member.diverged) {
        text.line(format!("member {} has diverged. {DIVERGED_REMEDY}", member.member));
    }
    for member in status.members.iter().filter(|member| member.excluded_from_voting) {
        let id = member.member;
        text.line(match member.role {
            RaftRole::Learner => format!("member {id} was removed: it does not vote until `cairn raft add {id}`"),
            _ => format!("member {id} was removed: it votes until another node can replace it"),
        });
    }
    text.into()
}
