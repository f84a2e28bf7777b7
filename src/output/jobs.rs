//! What repair has to do, in a person's words.

use cairn_node::format::job_name;
use cairn_repair::jobs::{Job, JobKind};

use crate::output::status::bytes;

/// Jobs of which something is left. Garbage waits for its time, and is nobody's concern before.
pub fn under_way(jobs: &[Job]) -> impl Iterator<Item = &Job> {
    jobs.iter().filter(|job| job.chunks_left > 0 && job.kind != JobKind::Collect)
}

/// Whether there is work left and all of it waits.
pub fn all_wait(jobs: &[Job]) -> bool {
    under_way(jobs).next().is_some() && under_way(jobs).all(|job| job.waits.is_some())
}

/// One job in a line: `drain: 120 chunks left (1.2 GiB), 80.0 MiB/s, about 15 s`.
pub fn sentence(job: &Job) -> String {
    let mut text =
        format!("{}: {} {} left ({})", job_name(job.kind), job.chunks_left, counted(job.kind), bytes(job.bytes_left));
    match (&job.waits, job.bytes_per_second, job.seconds_left) {
        (Some(why), ..) => text.push_str(&format!(", waits: {why}")),
        (None, Some(speed), Some(seconds)) => {
            text.push_str(&format!(", {}/s, {}", bytes(speed), about(seconds)));
        }
        _ => {}
    }
    text
}

/// What is counted of it.
fn counted(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Rebuild | JobKind::Drain | JobKind::Rebalance | JobKind::Collect => "chunks",
        JobKind::Recode | JobKind::Compact => "stripes",
        JobKind::Profile => "objects",
        JobKind::Pack => "small objects",
    }
}

/// A time as people say it.
pub fn about(seconds: u64) -> String {
    match seconds {
        0..=1 => "about a second".to_owned(),
        2..120 => format!("about {seconds} s"),
        120..7200 => format!("about {} min", seconds.div_ceil(60)),
        7200..172_800 => format!("about {} h", seconds.div_ceil(3600)),
        _ => format!("about {} days", seconds.div_ceil(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_says_how_long_it_takes_or_why_it_does_not_go_on() {
        let job = Job {
            kind: JobKind::Drain,
            chunks_done: 3,
            bytes_done: 3 << 20,
            chunks_left: 120,
            bytes_left: 120 << 20,
            bytes_per_second: Some(8 << 20),
            seconds_left: Some(15),
            waits: None,
        };
        assert_eq!(sentence(&job), "drain: 120 chunks left (120.0 MiB), 8.0 MiB/s, about 15 s");
        let still = Job { bytes_per_second: None, seconds_left: None, ..job.clone() };
        assert_eq!(sentence(&still), "drain: 120 chunks left (120.0 MiB)");
        let waiting = Job { waits: Some("no drive has room".to_owned()), ..job };
        assert_eq!(sentence(&waiting), "drain: 120 chunks left (120.0 MiB), waits: no drive has room");
        assert!(all_wait(std::slice::from_ref(&waiting)) && !all_wait(&[waiting.clone(), still]) && !all_wait(&[]));
        assert_eq!(under_way(&[Job { chunks_left: 0, ..waiting }]).count(), 0);
    }

    #[test]
    fn times_are_said_as_people_say_them() {
        for (seconds, said) in [(0, "about a second"), (119, "about 119 s"), (121, "about 3 min"), (7200, "about 2 h")]
        {
            assert_eq!(about(seconds), said);
        }
    }
}
