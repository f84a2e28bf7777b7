//! Drives that are full, nearly full or filling up. They usually fill together, so there is one problem for all of them.

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity, Subject};
use cairn_admin_api::api::profile::ClassUsage;
use cairn_admin_api::api::standby::StandbyRole;
use cairn_admin_api::api::status::{Capacity, ClusterStatus, DriveCapacity, Fullness, HolderKind, SpaceHolder};
use cairn_admin_api::format::advice::{ADD_DRIVE, add_to_fullest_node};
use cairn_admin_api::format::{bytes, capacity, counted, duration, shell};
use cairn_core::Geometry;

/// A drive is filling up if it will be nearly full within this many days.
pub const FORECAST_DAYS: u64 = 14;

#[derive(Debug, Clone)]
pub struct Filling {
    pub drive: DriveCapacity,
    /// Greater than zero.
    pub bytes_per_day: u64,
}

pub(super) fn problems(status: &ClusterStatus, filling: &[Filling]) -> Option<Problem> {
    let capacity = &status.capacity;
    let has_room = cluster_has_room(status);
    let (kind, severity, effect) = match capacity.state {
        Fullness::Normal => return forecast(filling),
        Fullness::NearlyFull if has_room => (ProblemKind::DriveNearlyFull, Severity::Note, HAS_ROOM),
        Fullness::Full if has_room => (ProblemKind::DriveFull, Severity::Note, HAS_ROOM),
        Fullness::NearlyFull => (ProblemKind::DriveNearlyFull, Severity::Warning, "so uploads may soon be refused"),
        Fullness::Full if !capacity.full_nodes.is_empty() => {
            (ProblemKind::DriveFull, Severity::Critical, "so all writes except deletes are refused")
        }
        Fullness::Full if capacity.data_refused => {
            (ProblemKind::DriveFull, Severity::Critical, "so new data is refused")
        }
        Fullness::Full => (ProblemKind::DriveFull, Severity::Warning, "so new data goes to the other drives"),
    };
    // Name the same drive from one check to the next, even if another is slightly fuller, so that the alert is not repeated.
    let first = capacity.drives.iter().filter(|drive| drive.state == capacity.state).min_by_key(|drive| &drive.name);
    let state = match first {
        Some(drive) => describe(drive),
        None if status.is_standalone() => "the metadata drives are full".to_owned(),
        None => format!("the metadata drives of node {} are full", capacity.full_nodes.join(", ")),
    };
    let others = capacity.drives.iter().filter(|drive| drive.state != Fullness::Normal && Some(*drive) != first);
    let next = if has_room { step_with_room(status) } else { step(status) };
    let problem = Problem::new(kind, severity, format!("{state}, {effect}"), next);
    Some(
        Problem { subject: first.map(subject), ..problem }
            .with_details(refusal(status))
            .with_details(others.map(describe)),
    )
}

const HAS_ROOM: &str = "but the other drives have room";

/// Whether every storage class of a cluster can write without the nearly full drives, and has used less than 90 % of its space.
fn cluster_has_room(status: &ClusterStatus) -> bool {
    let has_room = |usage: &ClassUsage| {
        let left = usage.free_bytes.saturating_sub(usage.stranded_bytes.unwrap_or(0));
        usage.has_room && left >= usage.stored_bytes.unwrap_or(u64::MAX) / 9
    };
    let is_in_use = |(class, usage): &(&String, &ClassUsage)| *class == "STANDARD" || usage.stored_bytes != Some(0);
    !status.is_standalone()
        && status.classes.contains_key("STANDARD")
        && status.capacity.full_nodes.is_empty()
        && status.classes.iter().filter(is_in_use).all(|(_, usage)| has_room(usage))
}

fn step_with_room(status: &ClusterStatus) -> String {
    let room = bytes(capacity::usable_bytes(status).unwrap_or(0));
    format!(
        "Nothing is needed yet: there is room for {room} more. New stripes that leave out full drives may be narrower, and then take \
         more space. To avoid that, run {ADD_DRIVE} on the node of this drive."
    )
}

fn subject(drive: &DriveCapacity) -> Subject {
    Subject { name: drive.name.clone(), id: drive.id.clone() }
}

fn describe(drive: &DriveCapacity) -> String {
    let state = if drive.state == Fullness::Full { "full" } else { "nearly full" };
    format!("{} is {state} ({}% used, {} free)", drive.name, drive.used_percent, bytes(drive.free_bytes))
}

/// What clients see.
fn refusal(status: &ClusterStatus) -> Option<String> {
    let Capacity { full_nodes, data_refused, .. } = &status.capacity;
    if !full_nodes.is_empty() {
        let owner = if status.is_standalone() { String::new() } else { format!(" of node {}", full_nodes.join(", ")) };
        Some(format!(
            "all writes are refused with 507 because the metadata drives{owner} are full; reads and deletes work"
        ))
    } else if *data_refused {
        Some("new data is refused with 507 because too few drives have free space; reads and deletes work".to_owned())
    } else {
        None
    }
}

fn forecast(filling: &[Filling]) -> Option<Problem> {
    let describe = |Filling { drive, bytes_per_day }: &Filling| {
        let days = counted(drive.free_bytes.div_ceil(*bytes_per_day), "day");
        format!("{} is filling up by {} a day, and will be full in about {days}", drive.name, bytes(*bytes_per_day))
    };
    let first = filling.iter().min_by_key(|it| &it.drive.name)?;
    let others = filling.iter().filter(|it| it.drive.id != first.drive.id).map(describe);
    let next =
        format!("Release what you no longer need: `cairn du` shows what uses the space. You can also {}", other_ways());
    let problem = Problem::new(ProblemKind::DriveFillingUp, Severity::Warning, describe(first), next);
    Some(problem.about(subject(&first.drive)).with_details(others))
}

fn other_ways() -> String {
    format!(
        "remove other programs' files, enlarge the filesystem, or run {ADD_DRIVE} and `cairn rebalance apply`. Never delete files in a \
         drive's directory."
    )
}

/// The steps that lose nothing come first.
fn step(status: &ClusterStatus) -> String {
    let capacity = &status.capacity;
    let mut steps = Vec::new();
    if capacity.freeing_bytes > 0 {
        let size = bytes(capacity.freeing_bytes);
        // Garbage collection is hastened only when the drives are about to refuse writes.
        steps.push(if capacity.state == Fullness::Full {
            format!("About {size} of deleted data has not been freed yet, so first wait a minute, and check the status again.")
        } else {
            format!(
                "About {size} of deleted data has not been freed yet. That happens by itself, and at the latest when writes need the \
                 space, so check the status again later, before you delete more."
            )
        });
    }
    let stripe_width = status.standard.parse::<Geometry>().map_or(usize::MAX, Geometry::positions);
    let has_room = status.classes.get("STANDARD").is_some_and(|usage| usage.has_room);
    if status.nodes.iter().any(|node| node.drives > 0 && !node.responds()) {
        steps.push("The free space of a node that is down cannot be used, so first start that node.".to_owned());
    } else if !has_room && capacity::stranded_bytes(status).is_some() && capacity::stranded_advice(status).is_some() {
        // A rebalance would not help, because the limit of the failure domain keeps the chunks off the drives that have room.
        steps.push(format!("The free space is on too few nodes. To use it, run {}.", add_to_fullest_node(status)));
    } else if capacity.drives.len() > stripe_width
        && capacity.drives.iter().any(|drive| drive.state == Fullness::Normal)
    {
        steps.push("Other drives have room, so first run `cairn rebalance apply`. If it finds the data balanced already, go on to the next step.".to_owned());
        if !capacity.full_nodes.is_empty()
            && let Some(full) = capacity.drives.iter().filter(|it| it.state == Fullness::Full).min_by_key(|it| &it.name)
        {
            steps.push(format!(
                "A rebalance does not move the metadata, so if writes are still refused, empty the full drive with `cairn drive drain {} --wait`.",
                shell::quote(&full.name)
            ));
        }
    }
    steps.push(format!("To make room without losing anything, {}", other_ways()));
    match &capacity.largest {
        Some(holder) => {
            steps.push(release(holder));
            steps.extend(delays(holder, status));
        }
        None if capacity.freeing_bytes == 0 && status.stored.versions > 0 => {
            steps.push("You can also delete objects.".to_owned())
        }
        None => {}
    }
    steps.join(" ")
}

/// The status cannot tell how much of a history is shared, so every step that discards one says this.
const SHARED_DATA_STAYS: &str = "Data that a copy or a fork still uses is not freed, so if you have copied or moved these objects, you may gain nothing.";

/// Names what keeps a bucket's data on the drives after it has been released.
fn delays(holder: &SpaceHolder, status: &ClusterStatus) -> Vec<String> {
    let mut delays = Vec::new();
    if holder.bucket.is_empty() {
        return delays;
    }
    if holder.backup_window_seconds > 0 {
        delays.push(format!(
            "The external backup keeps deleted data on the drives for {}, or until writes need the space.",
            duration::exact(holder.backup_window_seconds)
        ));
    }
    if status.standby.as_ref().is_some_and(|pair| pair.role == StandbyRole::Primary) {
        delays
            .push("Deleted data is also kept until the standby has caught up; see `cairn standby status`.".to_owned());
    }
    delays
}

/// Says what holds the space, how to release it, and what is lost by that.
fn release(holder: &SpaceHolder) -> String {
    let (SpaceHolder { kind, bucket, bucket_id, .. }, size) = (holder, bytes(holder.bytes));
    match kind {
        HolderKind::Objects => {
            format!(
                "Bucket {bucket} holds {size}: delete objects that you no longer need. `cairn du {bucket}` lists the largest."
            )
        }
        HolderKind::ObjectsWithHistory => format!(
            "Bucket {bucket} holds {size}. Its history keeps what you delete, so freeing space takes two steps. First delete objects that \
             you no longer need; in a versioned bucket, delete them by version id, because a delete marker frees nothing. When \
             `cairn du` shows their size as history, run `cairn bucket history {bucket} --window 0s --guaranteed 0s`. That discards ALL \
             history of the bucket, and keeps no new history until you set both options again (docs/how-to/capacity.md)."
        ),
        HolderKind::Versions => format!(
            "Bucket {bucket} holds {size} in current and old versions, which `cairn du {bucket}` shows. Delete objects by version id, \
             or add a lifecycle rule that expires noncurrent versions. Neither can be undone. A delete marker frees nothing."
        ),
        HolderKind::Locked => format!(
            "Bucket {bucket} holds {size} under Object Lock. Its versions can be deleted, by version id, only after their retention has ended."
        ),
        HolderKind::Uploads => format!(
            "Unfinished uploads to bucket {bucket} hold {size}. List them with `aws s3api list-multipart-uploads --bucket {bucket}`, and \
             end those that will not be completed with `aws s3api abort-multipart-upload`."
        ),
        HolderKind::GuaranteedHistory | HolderKind::History => release_history(holder),
        HolderKind::Snapshots => format!(
            "The snapshots and the history of bucket {bucket} hold {size}. A snapshot keeps the objects of its time that have since been \
             deleted or overwritten. List the snapshots with `cairn snapshot ls {bucket}`, and delete one that you no longer need with \
             `cairn snapshot rm {bucket} NAME` (NAME is its name). That moment can then no longer be restored. This frees nothing \
             that another snapshot or the guaranteed history also keeps, and lowering the guarantee frees nothing that a snapshot keeps. \
             {SHARED_DATA_STAYS}"
        ),
        HolderKind::DeletedBucket => format!(
            "The deleted bucket {bucket} holds {size}. Run `cairn bucket purge-history {bucket} --deleted --id {bucket_id}`, after which neither it nor \
             its snapshots can be brought back. {SHARED_DATA_STAYS}"
        ),
        HolderKind::PairedHistory => release_paired_history(holder),
        HolderKind::BackupWindow => format!(
            "{size} of deleted data is kept so that the external backup can be restored to earlier times. If it stays, enable the \
             backup again with a shorter --window (see `cairn backup enable --help`). Older times can then no longer be restored. The \
             space returns some minutes after the window has passed."
        ),
        HolderKind::Recovery => format!(
            "{size} of deleted data is kept until the recovery is finished. Follow the advice of `cairn recover status`."
        ),
        HolderKind::Shared => format!(
            "Much of the {size} that is stored is compressed, or shared by copies, forks or history, so a deletion may free less than the sizes that \
             `cairn du` shows. Data is freed when nothing refers to it any more."
        ),
        HolderKind::OtherFiles => format!(
            "Most of that filesystem, {size}, is not used by objects, so deleting them would free little. `cairn du` shows how much \
             other programs' files take."
        ),
        HolderKind::Other => format!("`cairn du` shows what holds {size}."),
    }
}

fn release_history(holder: &SpaceHolder) -> String {
    let (bucket, size) = (&holder.bucket, bytes(holder.bytes));
    if holder.window_seconds == 0 {
        return format!(
            "The history of bucket {bucket} holds {size}, and is being released, because its window is 0. When `cairn du {bucket}` shows \
             no more history, protect the bucket again, for example with `cairn bucket history {bucket} --window 7d --guaranteed 7d`."
        );
    }
    // A lower guarantee alone releases history only while space is short. A window of zero has the same effect in every state.
    format!(
        "The history of bucket {bucket} holds {size}, and deleting objects only adds to it. To discard ALL of it, run `cairn bucket \
         history {bucket} --window 0s --guaranteed 0s`. It cannot be read or restored afterwards, and the bucket keeps no new \
         history. {SHARED_DATA_STAYS} When `cairn du {bucket}` shows no more history, protect the bucket again with `cairn bucket \
         history {bucket} --window {} --guaranteed {}`.",
        duration::exact(holder.window_seconds),
        duration::exact(holder.guaranteed_seconds)
    )
}

fn release_paired_history(holder: &SpaceHolder) -> String {
    let mut step = format!(
        "Bucket {} keeps {} of deleted and overwritten data for the pairing with another site. At a primary, it is released when the \
         standby has caught up. At a standby, or a former one, shorten the time for which it is kept, for example with `cairn standby \
         set --keep 1d`. Older deletions, also those of an intruder, can then no longer be undone.",
        holder.bucket,
        bytes(holder.bytes)
    );
    if holder.window_seconds > 0 {
        step += &format!(
            " That frees nothing that the bucket's own window of {} also keeps, which can be shortened only at the primary, for both sites.",
            duration::exact(holder.window_seconds)
        );
    }
    step
}
