//! `cairn profile`: lists and changes storage profiles, and assigns them to buckets.

pub(super) mod standard;

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::profile::{
    AllowRemoteRequest, ApplyProfileRequest, ProfilePlan, ProfilePlanRequest, Profiles, PutProfileRequest,
    RemoteClassRequest, StandardPlan, StandardPlanRequest, SurvivalChange,
};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted, safety, tiers};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::{FailureDomain, Geometry};
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, or_dash};
use cairn_admin_api::format::duration;

const ONLY_COPY: &str = "the backup location has the ONLY COPY of the objects in a remote class. They are lost if it is emptied, \
    rolled back or closed, or if the backup key is lost";

#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// List profiles with their drives and capacity, and the buckets that do not use STANDARD
    ///
    /// STORED includes parity. USABLE estimates how many more bytes of objects fit. STRANDED is the free space that is left then, because it is on too few drives or nodes.
    #[command(after_help = "Example:\n  cairn profile ls")]
    Ls(ConnectionArgs),
    /// Add a profile: a storage class with its erasure-coding geometry and its drives
    #[command(
        after_help = "Examples:\n  cairn profile add NARROW 2+2\n  cairn profile add WIDE 12+2+2    # rebuilds read 6 chunks instead of 12\n  cairn profile add COLD 8+3 --drive-class hdd\n  cairn profile add CLOUD --remote"
    )]
    Add {
        /// Storage class name (uppercase letters, digits and underscores)
        class: String,
        /// K+M data and parity chunks, or K+L+G data, local parity and global parity chunks
        ///
        /// K+M survives the loss of any M drives. K+L+G, a local reconstruction code, survives the loss of any G+1 drives, and
        /// rebuilds a chunk from K/L others.
        #[arg(required_unless_present = "remote")]
        geometry: Option<Geometry>,
        /// Keep its data only at the location of the external backup. Lifecycle transitions move objects to it
        #[arg(long, conflicts_with_all = ["geometry", "drive_class", "survives", "wait"])]
        remote: bool,
        #[command(flatten)]
        args: GeometryArgs,
    },
    /// Allow the lifecycle rules of a bucket to move its data to remote storage classes
    #[command(
        after_help = "Examples:\n  cairn profile allow-remote photos\n  cairn profile allow-remote photos --revoke"
    )]
    AllowRemote {
        /// Bucket name
        bucket: String,
        /// Move no more data. What is remote already stays so
        #[arg(long)]
        revoke: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Change the geometry, the failure domain or the drives of STANDARD
    ///
    /// Shows the effect and asks for confirmation. Existing data is re-encoded at once if that adds parity or widens its stripes.
    #[command(
        after_help = "Examples:\n  cairn profile set-default 6+3 --yes\n  cairn profile set-default 4+2 --survives zone"
    )]
    SetDefault {
        /// K+M data and parity chunks, or K+L+G for a local reconstruction code (see `cairn profile add --help`)
        geometry: Geometry,
        #[command(flatten)]
        args: GeometryArgs,
    },
    /// Assign a profile to a bucket and re-encode its objects in the background
    ///
    /// Shows the plan and asks for confirmation. The bucket stays available.
    #[command(
        after_help = "Examples:\n  cairn profile apply photos NARROW\n  cairn profile apply photos STANDARD --yes    # change it back"
    )]
    Apply {
        /// Bucket name
        bucket: String,
        /// Storage class
        class: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, Args)]
pub struct GeometryArgs {
    /// Use only the drives of this class (see `cairn drive set-class`), or with "" all drives [default: unchanged]
    #[arg(long, value_name = "NAME")]
    drive_class: Option<String>,
    /// Survive the loss of a `drive`, a `node` or a `zone`, with narrower stripes if necessary [default: the largest that the geometry survives at its full width]
    #[arg(long, value_name = "DOMAIN")]
    survives: Option<FailureDomain>,
    /// Show the progress until the existing data has been re-encoded
    #[arg(long)]
    wait: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: ProfileCommand) -> anyhow::Result<()> {
    match command {
        ProfileCommand::Ls(args) => {
            let profiles = args.client()?.call(endpoints::LIST_PROFILES, &Empty {}).await?;
            output::print(args.json, &profiles, render(&profiles))
        }
        ProfileCommand::Add { class, geometry: Some(geometry), args, .. } => put(class, geometry, args).await,
        ProfileCommand::AllowRemote { bucket, revoke, yes, connection } => {
            if !revoke {
                output::notice(ONLY_COPY);
                output::confirm(yes, &format!("Allow that for {bucket}?"))?;
            }
            let text =
                format!("{bucket} may {} use remote storage classes\n", if revoke { "no longer" } else { "now" });
            let request = AllowRemoteRequest { bucket, allowed: !revoke };
            output::print(connection.json, &connection.client()?.call(endpoints::ALLOW_REMOTE, &request).await?, text)
        }
        ProfileCommand::Add { class, args: GeometryArgs { connection, yes, .. }, .. } => {
            output::notice(ONLY_COPY);
            output::confirm(yes, &format!("Add the remote class {class}?"))?;
            let profiles =
                connection.client()?.call(endpoints::ADD_REMOTE_CLASS, &RemoteClassRequest { class }).await?;
            output::print(connection.json, &profiles, render(&profiles))
        }
        ProfileCommand::SetDefault { geometry, args } => put("STANDARD".to_owned(), geometry, args).await,
        ProfileCommand::Apply { bucket, class, yes, connection } => apply(&connection, bucket, class, yes).await,
    }
}

/// Adds a profile, or changes its geometry after confirmation.
async fn put(
    class: String,
    geometry: Geometry,
    GeometryArgs { drive_class, survives: domain, wait, yes, connection }: GeometryArgs,
) -> anyhow::Result<()> {
    let client = connection.client()?;
    let existing = client.call(endpoints::LIST_PROFILES, &Empty {}).await?.profiles;
    let current = existing.iter().find(|profile| profile.class == class);
    let before = current.map(|profile| profile.usage.drive_class.clone());
    let effective = drive_class.clone().or(before.clone().flatten()).filter(|name| !name.is_empty());
    let request = StandardPlanRequest {
        geometry: Some(geometry.to_string()),
        class: Some(class.clone()),
        drive_class: drive_class.clone(),
        domain,
    };
    let plan = match client.call(endpoints::PLAN_STANDARD, &request).await {
        Ok(plan) => plan,
        Err(error) if domain.is_some() => return Err(error.into()),
        // The access key may be allowed only to change profiles.
        Err(error) => {
            output::notice(format_args!("cannot estimate the effect: {error:#}"));
            StandardPlan::default()
        }
    };
    if let Some(warning) = too_few_drives_warning(&client, geometry, effective.as_deref(), &plan).await {
        output::notice(warning);
    }
    let changes_geometry = current.is_some_and(|profile| profile.geometry != geometry.to_string());
    if changes_geometry && let Some(current) = current {
        let drives = effective.as_ref().map_or_else(String::new, |name| format!(" on the drive class {name}"));
        eprintln!("{class} will change from {} to {geometry}{drives}.", current.geometry);
    }
    let survival = plan.survival.as_ref();
    if changes_geometry || domain.is_some() || survival.is_some_and(is_worth_showing) {
        if class == "STANDARD"
            && drive_class.is_none()
            && let Some(change) = &plan.change
        {
            standard::print_before_confirmation(change);
            survival.into_iter().flat_map(safety::warnings).for_each(|line| eprintln!("{line}."));
        } else {
            if current.is_some() {
                eprintln!("Existing stripes are re-encoded now if that adds parity or widens them.");
            }
            survival.into_iter().flat_map(safety::change_lines).for_each(|line| eprintln!("  {line}"));
        }
        if let Some(current) = current.filter(|current| geometry.tolerance() < current.survives) {
            let now = safety::survival(current.survives);
            let afterwards = safety::survival(geometry.tolerance());
            eprintln!("New data now {now}. After this change, it {afterwards}.");
        }
        // A new profile changes nothing until a bucket or a client selects it.
        if current.is_some() {
            output::confirm(yes, "Continue?")?;
        }
    }
    let geometry = geometry.to_string();
    let request = PutProfileRequest { class, geometry, drive_class, domain, allow_lower_redundancy: true };
    let mut profiles = client.call(endpoints::PUT_PROFILE, &request).await?;
    if wait {
        standard::wait_until_reencoded(&client).await?;
        profiles = client.call(endpoints::LIST_PROFILES, &Empty {}).await?;
    }
    if before.is_some_and(|before| before != effective) {
        output::notice("Existing data stays on its drives until you run `cairn rebalance apply`.");
    }
    output::print(connection.json, &profiles, render(&profiles))
}

/// Whether the failure domain of a profile changes, or a new profile in a cluster survives no node.
fn is_worth_showing(change: &SurvivalChange) -> bool {
    match &change.before {
        Some(before) => before.domain != change.after.domain,
        None => change.after.nodes == Some(0),
    }
}

/// A warning if stripes would be narrower than `geometry`. The server rejects a geometry that cannot be written at all.
async fn too_few_drives_warning(
    client: &Client,
    geometry: Geometry,
    class: Option<&str>,
    plan: &StandardPlan,
) -> Option<String> {
    let drives = client.call(endpoints::GET_STATUS, &Empty {}).await.ok()?.drives;
    let drives = drives.iter().filter(|drive| class.is_none() || drive.class.as_deref() == class);
    let active = drives.filter(|drive| drive.state == DriveState::Active).count();
    let written = &plan.survival.as_ref()?.after.geometry;
    if active >= geometry.positions() || *written == geometry.to_string() {
        return None;
    }
    Some(format!(
        "warning: {geometry} needs {} drives, but {} has {}. Until drives are added, new data is written as {written}.",
        geometry.positions(),
        class.map_or_else(|| "the cluster".to_owned(), |class| format!("the class {class}")),
        counted(active, "active drive")
    ))
}

async fn apply(connection: &ConnectionArgs, bucket: String, class: String, yes: bool) -> anyhow::Result<()> {
    let client = connection.client()?;
    let plan = client
        .call(endpoints::PLAN_PROFILE, &ProfilePlanRequest { bucket: bucket.clone(), class: class.clone() })
        .await?;
    eprint!("{}", render_plan(&plan));
    if let Some(reason) = plan.refused {
        anyhow::bail!(reason);
    }
    output::confirm(yes, "Continue?")?;
    let text = format!("{bucket} now uses {class}; `cairn profile ls` shows when all its objects are re-encoded\n");
    let request = ApplyProfileRequest { bucket, class, allow_lower_redundancy: true };
    output::print(connection.json, &client.call(endpoints::APPLY_PROFILE, &request).await?, text)
}

fn render_plan(plan: &ProfilePlan) -> String {
    let ProfilePlan { bucket, class, geometry, current, survives, .. } = plan;
    let (read, written, free) = (bytes(plan.bytes), bytes(plan.written_bytes), bytes(plan.free_bytes));
    let warning = if plan.lowers_redundancy { ", which is FEWER THAN NOW OR WITH STANDARD" } else { "" };
    let mut text = Text::default();
    text.line(format!("{bucket} will change from {current} to {class} ({geometry})"));
    text.line(format!(
        "  up to {read} will be re-encoded into {written}; {free} is free, and the old data is reclaimed afterwards"
    ));
    text.line(format!("  this takes about {} on idle drives", duration::elapsed(plan.seconds)));
    text.line(format!("  once re-encoded, an object {}{warning}", safety::survival(*survives)));
    if let Some(SurvivalChange { before: Some(before), after, .. }) = &plan.survival
        && after.nodes.is_some()
    {
        let [before, after] = [before, after].map(|it| safety::profile_tolerance(it.drives, Some(it)));
        text.line(format!("  a new object survives the loss of {before} now, and of {after} afterwards"));
    }
    if plan.loses_failure_domains {
        text.line("  it then survives FEWER FAILURES OF NODES OR ZONES THAN NOW; a larger share of parity avoids that");
    }
    if let Ok(geometry) = geometry.parse::<Geometry>() {
        let drives = geometry.positions() + 1;
        text.line(format!(
            "  a lost drive is rebuilt at once only if there are at least {drives} drives, one of them spare"
        ));
    }
    text.into()
}

/// A line for each profile whose drive class is insufficient or full.
pub fn problems(profiles: &Profiles) -> String {
    let problems = profiles.profiles.iter().filter_map(|profile| tiers::problem(&profile.class, &profile.usage));
    problems.map(|problem| format!("warning: {problem}\n")).collect()
}

fn render(profiles: &Profiles) -> String {
    let mut header = vec!["CLASS", "GEOMETRY", "SURVIVES", "OVERHEAD", "DRIVES", "STORED", "USABLE", "STRANDED"];
    let is_cluster = profiles.profiles.iter().flat_map(|it| &it.usage.survival).any(|it| it.nodes.is_some());
    if is_cluster {
        header.insert(2, "DOMAIN");
    }
    let mut table = Table::new(&header);
    for profile in &profiles.profiles {
        let survival = profile.usage.survival.as_ref();
        let mut row = vec![
            profile.class.clone(),
            safety::written_geometry(&profile.geometry, survival),
            safety::profile_tolerance(profile.survives, survival),
            format!("{:.2}", profile.overhead),
            tiers::drives(&profile.usage),
            or_dash(profile.usage.stored_bytes.map(bytes)),
            or_dash(profile.usage.usable_bytes.map(bytes)),
            or_dash(profile.usage.stranded_bytes.map(bytes)),
        ];
        if is_cluster {
            row.insert(2, or_dash(survival.map(|it| it.domain)));
        }
        table.row(&Vec::from_iter(row.iter().map(String::as_str)));
    }
    let mut text = Text::default();
    text.append(&table.render());
    text.append(&problems(profiles));
    if !profiles.remote_classes.is_empty() {
        let classes = profiles.remote_classes.join(", ");
        text.line(format!(
            "remote, with the only copy in the external backup: {classes} ({})",
            bytes(profiles.remote_bytes)
        ));
    }
    for bucket in &profiles.buckets {
        let state = if bucket.reencoded {
            "; all objects are re-encoded"
        } else {
            "; re-encoding existing objects, or waiting for uploads in progress (at least ten minutes)"
        };
        text.line(format!("bucket {} uses {}{state}", bucket.bucket, bucket.class));
    }
    if let Some(proposed) = &profiles.proposed {
        let command = format!("cairn profile set-default {proposed}");
        if profiles.profiles.iter().any(|it| it.class == "STANDARD" && it.geometry == *proposed) {
            text.line(format!("STANDARD can be protected against the loss of a node: `{command} --survives node`"));
        } else {
            text.line(format!("{proposed} is recommended for these drives: `{command}`"));
        }
    }
    text.into()
}
