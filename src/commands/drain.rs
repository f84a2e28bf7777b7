//! `cairn drive drain` and `cairn node drain`: show the plan, confirm it, start the drain and optionally wait for it.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_admin_api::api::drain::{DrainPlan, DrainRequest};
use cairn_admin_api::api::drive::{Drive, DriveRequest, DriveState};
use cairn_admin_api::api::profile::SurvivalChange;
use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{advice, bytes, counted, jobs, safety};
use cairn_admin_api::{Empty, endpoints};
use clap::Args;

use super::unreadable;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};
use cairn_admin_api::format::duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct DrainArgs {
    /// Cancel the drain; data that has not moved stays in place
    #[arg(long)]
    undo: bool,
    /// Show progress until all data has moved
    #[arg(long, conflicts_with = "undo")]
    wait: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Drive,
    Node,
}

pub async fn run(name: String, args: DrainArgs, scope: Scope) -> anyhow::Result<()> {
    let client = args.connection.client()?;
    let mut request = DrainRequest { name, node: scope == Scope::Node, undo: args.undo, allow_lower_redundancy: false };
    let plan = client.call(endpoints::PLAN_DRAIN, &request).await?;
    output::print(args.connection.json, &plan, render_plan(&plan))?;
    output::confirm(args.yes || args.undo, "Continue?")?;
    request.allow_lower_redundancy = SurvivalChange::lowers_any(&plan.profiles);
    client.call(endpoints::DRAIN, &request).await?;
    if args.wait && wait(&client, &plan).await? == Metadata::Stays && scope == Scope::Drive {
        let warning = format!(
            "drained {}, but do not unplug it: its node has no other drive for its metadata. Add a drive to the node, or \
             remove the node (docs/how-to/cluster-operations.md)",
            drive_names(&plan)
        );
        output::notice(warning);
    } else if !args.connection.json {
        output::println(render_result(&plan, args.wait, scope));
    }
    Ok(())
}

/// Removes a drive whose remaining chunks cannot be moved, and waits until the metadata has left it.
pub async fn abandon(drive: String, yes: bool, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    unreadable::print_sample(&client).await?;
    output::notice(
        "if the drive's node is down, its disk cannot be checked and may still have this data: start that node first if you can",
    );
    output::confirm(yes, &format!("Remove {drive} for good, with its parts of unreadable objects?"))?;
    let plan = client.call(endpoints::ABANDON_DRIVE, &DriveRequest { drive }).await?;
    let outlook = match wait(&client, &plan).await? {
        Metadata::Stays => "do not unplug it, because its node has no other drive for its metadata",
        _ => "it can be unplugged and removed from the configuration",
    };
    output::print(connection.json, &plan, format!("abandoned {}: {outlook}\n", drive_names(&plan)))
}

/// Fails if some metadata has no intact copy, because the job that the caller waits for could then never end. The result of
/// listing the unreadable objects is discarded: that request is sent only because it fails with the right error.
pub async fn require_readable_metadata(client: &Client, status: &ClusterStatus) -> anyhow::Result<()> {
    if status.data.as_of_index.is_some() && matches!(&status.nodes[..], [only] if only.metadata_error.is_some()) {
        client.call(endpoints::LIST_UNREADABLE, &Default::default()).await?;
    }
    Ok(())
}

/// Fails, and names the affected objects, if chunks remain on these drives and none of them can be moved.
pub async fn require_movable<'a>(client: &Client, drives: impl Iterator<Item = &'a Drive>) -> anyhow::Result<()> {
    let left: Vec<&Drive> = drives.filter(|drive| drive.chunks > 0).collect();
    if left.is_empty() || !left.iter().all(|drive| drive.stranded) {
        return Ok(());
    }
    unreadable::print_sample(client).await?;
    let remedies: Vec<String> = left.into_iter().map(advice::for_stranded).collect();
    anyhow::bail!("all readable data has moved. {}", remedies.join(" "))
}

/// Whether the metadata has left the drained drives. A node moves its chunks first, then its operation log, then its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Metadata {
    Moving,
    Moved,
    /// The node has no other drive.
    Stays,
}

fn metadata_on(status: &ClusterStatus, drained: &BTreeMap<String, String>) -> Metadata {
    let has_drained = |drives: &[String]| drives.iter().any(|drive| drained.contains_key(drive));
    let owner =
        status.nodes.iter().find(|node| node.metadata.as_ref().is_some_and(|it| has_drained(&it.drives_in_use)));
    match owner {
        Some(node) if status.drives.iter().any(|it| it.node == node.id && it.state != DriveState::Lost) => {
            Metadata::Moving
        }
        Some(_) => Metadata::Stays,
        None => Metadata::Moved,
    }
}

/// Waits until everything that can leave the plan's drives has done so.
async fn wait(client: &Client, plan: &DrainPlan) -> anyhow::Result<Metadata> {
    let mut progress = Progress::new();
    loop {
        let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
        let remaining: Vec<_> = status.drives.iter().filter(|drive| plan.drives.contains_key(&drive.id)).collect();
        let metadata = metadata_on(&status, &plan.drives);
        if remaining.is_empty() && metadata != Metadata::Moving {
            return Ok(metadata);
        }
        if let Some(drive) = remaining.iter().find(|drive| drive.state != DriveState::Draining) {
            anyhow::bail!("the drain was interrupted: {} is now {}", drive.label, drive.state);
        }
        require_readable_metadata(client, &status).await?;
        require_movable(client, remaining.iter().copied()).await?;
        // Stripes that are too wide for the remaining nodes leave the drive by being re-encoded.
        let active = |kind| jobs::active(&status.repair.jobs).find(|job| job.kind == kind);
        match active(RepairJobKind::Drain).or_else(|| active(RepairJobKind::Recode)) {
            Some(job) => progress.remaining(job.chunks_left, &jobs::summary(job)),
            None if remaining.is_empty() => progress.message("moving the metadata"),
            None => progress.message("checking for remaining data"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn drive_names(plan: &DrainPlan) -> String {
    let mut names: Vec<&str> = plan.drives.values().map(String::as_str).collect();
    names.sort_unstable_by_key(|name| (name.len(), *name));
    names.join(", ")
}

fn render_plan(plan: &DrainPlan) -> String {
    let (names, chunks, size) = (drive_names(plan), counted(plan.chunks, "chunk"), bytes(plan.bytes));
    if plan.undo {
        return format!("Canceling the drain of {names}; {chunks} ({size}) will stay in place\n");
    }
    let mut text = Text::default();
    text.line(format!("Draining {names}:"));
    let time =
        plan.seconds.map_or_else(String::new, |seconds| format!(", which takes {}", duration::estimate(seconds)));
    text.line(format!("  {chunks} ({size}) will move to {}{time}", counted(plan.drives_remaining, "other drive")));
    if plan.reencoded_stripes > 0 {
        let stripes = counted(plan.reencoded_stripes, "stripe");
        text.line(format!("  {stripes} must be re-encoded for that, which writes {}", bytes(plan.reencoded_bytes)));
    }
    if plan.chunks > 0 {
        text.line(format!("  available space: {}", bytes(plan.headroom_bytes)));
    }
    text.line(format!("  data {} during and after the drain", safety::survival(plan.survives_drives)));
    for line in plan.profiles.iter().flat_map(safety::change_lines) {
        text.line(format!("  {line}"));
    }
    text.into()
}

fn render_result(plan: &DrainPlan, finished: bool, scope: Scope) -> String {
    let names = drive_names(plan);
    match (finished, scope) {
        _ if plan.undo => format!("{names} is active again"),
        (true, Scope::Node) => format!("drained {names}; the node stays in the cluster until it is removed"),
        (true, Scope::Drive) => format!("drained {names}: it can be unplugged and removed from the configuration"),
        (false, _) => format!("started draining {names}: `cairn status` shows the progress, and --undo cancels it"),
    }
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::drive::Drive;
    use cairn_admin_api::api::metadata::MetadataLocation;
    use cairn_admin_api::api::node::Node;
    use cairn_admin_api::api::profile::Survival;
    use cairn_core::FailureDomain;

    use super::*;

    #[test]
    fn drive_is_needed_while_its_node_has_metadata_on_it() {
        let drained = |id: &str| BTreeMap::from([(id.to_owned(), String::new())]);
        let location = MetadataLocation { drives_in_use: vec!["a1".to_owned()], ..MetadataLocation::default() };
        let mut status = ClusterStatus::default();
        status.nodes.push(Node { metadata: Some(location), ..Node::default() });
        assert_eq!(metadata_on(&status, &drained("a1")), Metadata::Stays);
        status.drives.push(Drive::default());
        assert_eq!(metadata_on(&status, &drained("a1")), Metadata::Moving);
        assert_eq!(metadata_on(&status, &drained("b2")), Metadata::Moved);
    }

    #[test]
    fn plan_shows_data_to_move_and_redundancy() {
        let survival = |domain, nodes| Survival {
            geometry: "4+2".into(),
            domain,
            drives: 2,
            nodes: Some(nodes),
            ..Survival::default()
        };
        let before = Some(survival(FailureDomain::Node, 1));
        let after = survival(FailureDomain::Drive, 0);
        let plan = DrainPlan {
            profiles: vec![SurvivalChange { class: "STANDARD".into(), before, after }],
            drives: [("a1".to_owned(), "disk-3".to_owned())].into(),
            undo: false,
            chunks: 1200,
            bytes: 3 << 30,
            drives_remaining: 6,
            headroom_bytes: 40 << 30,
            reencoded_stripes: 3,
            reencoded_bytes: 5 << 20,
            seconds: Some(60),
            survives_drives: 2,
            survives_nodes_now: 1,
            survives_nodes_after: 0,
        };
        let text = render_plan(&plan);
        for expected in [
            "disk-3",
            "1200 chunks (3.0 GiB) will move to 6 other",
            "about 60 s",
            "3 stripes must be re-encoded for that, which writes 5.0 MiB",
            "space: 40.0 GiB",
            "before, STANDARD is written as 4+2, and survives the loss of any 1 node, or 2 drives",
            "afterwards, STANDARD is written as 4+2, and survives the loss of 2 drives, but not of a node",
            "WILL NO LONGER BE PROTECTED against the loss of a node",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in: {text}");
        }
        let standalone = render_plan(&DrainPlan { profiles: Vec::new(), ..plan.clone() });
        assert!(standalone.contains("2 drives during and after") && !standalone.contains("nodes"), "{standalone}");
        assert!(render_result(&plan, true, Scope::Drive).contains("unplugged"));
        assert!(!render_result(&plan, true, Scope::Node).contains("unplugged"));
        let undone = render_plan(&DrainPlan { undo: true, ..plan });
        assert!(undone.contains("Canceling") && !undone.contains("move"), "{undone}");
    }
}
