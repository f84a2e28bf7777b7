//! The three sizes of the test suite, and the tests that belong to each.

pub const SIMULATOR: &str = "cairn/sim";
const CHAOS: &str = "cairn/chaos";
const CONSOLE: &str = "cairn/console";
const EVENTS: &str = "cairn/events";
const S3: &str = "cairn/s3";

/// The tests with real processes that the short suite runs. Together they use each part of the architecture, and each kind
/// of client. Add a test only in place of another.
const SHORT_SELECTION: &[(&str, &str)] = &[
    // aws-cli, boto3 and the commands that a new user runs.
    (S3, "aws_cli::commands_in_the_banner_store_an_object"),
    (S3, "aws_cli::large_file_round_trips_in_parts"),
    (S3, "aws_cli::readme_tour_of_history_brings_everything_back"),
    (S3, "boto3::basic_operations"),
    // Erasure coding and repair on one machine.
    (CHAOS, "lost_drives::any_two_of_six_drives_can_be_lost"),
    (CHAOS, "standalone::server_heals_by_itself_and_accepts_a_new_disk_at_the_same_path"),
    // The operation log.
    (CHAOS, "kill::every_acknowledged_object_survives_kill_9"),
    // Raft, gossip and repair in a cluster whose nodes are killed.
    (CHAOS, "cluster::cluster_survives_two_killed_nodes_under_load"),
    // Node management and placement.
    (CHAOS, "failure_domains::three_nodes_of_six_drives_survive_any_node_after_maintenance"),
];

/// The simulator's seeds are divided evenly among this many parts of the long suite.
const SIMULATION_PARTS: usize = 16;

/// The chaos tests without a part of their own are divided among this many parts.
const CHAOS_PARTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// What a newcomer runs.
    Short,
    /// What every change must pass.
    Full,
    /// All tests, in their long variants.
    Long,
    LongPart(Part),
}

/// A part of the long suite. Numbers start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Crates,
    Clients,
    Events,
    Console,
    Chaos(usize),
    PowerFailures,
    Soak,
    Simulation(usize),
}

impl Part {
    fn all() -> Vec<Self> {
        let mut parts = vec![Self::Crates, Self::Clients, Self::Events, Self::Console, Self::PowerFailures, Self::Soak];
        parts.extend((1..=CHAOS_PARTS).map(Self::Chaos));
        parts.extend((1..=SIMULATION_PARTS).map(Self::Simulation));
        parts
    }

    fn name(self) -> String {
        match self {
            Self::Crates => "crates".to_owned(),
            Self::Clients => "clients".to_owned(),
            Self::Events => "events".to_owned(),
            Self::Console => "console".to_owned(),
            Self::Chaos(number) => format!("chaos-{number}"),
            Self::PowerFailures => "power-failures".to_owned(),
            Self::Soak => "soak".to_owned(),
            Self::Simulation(number) => format!("simulation-{number}"),
        }
    }

    fn includes(self, executable: &str, test: &str, position: usize) -> bool {
        match executable {
            // Each of these parts runs every simulation, with its share of the seeds.
            SIMULATOR => matches!(self, Self::Simulation(_)),
            S3 => self == Self::Clients,
            EVENTS => self == Self::Events,
            CONSOLE => self == Self::Console,
            CHAOS if test.starts_with("power_failure::") => self == Self::PowerFailures,
            CHAOS if test.starts_with("soak::") => self == Self::Soak,
            CHAOS => self == Self::Chaos(position % CHAOS_PARTS + 1),
            _ => self == Self::Crates,
        }
    }
}

impl Size {
    /// Interprets the values of `CAIRN_FULL` and `CAIRN_LONG`, which are empty if they are not set.
    pub fn from_variables(full: &str, long: &str) -> Result<Self, String> {
        match (full, long) {
            ("", "") => Ok(Self::Short),
            ("1", "") => Ok(Self::Full),
            (_, "") => Err(format!("CAIRN_FULL is {full:?}; set it to 1, or unset it")),
            (_, "1") => Ok(Self::Long),
            _ => Part::all().into_iter().find(|part| part.name() == long).map(Self::LongPart).ok_or_else(|| {
                let names: Vec<_> = Part::all().into_iter().map(Part::name).collect();
                format!(
                    "CAIRN_LONG is {long:?}; set it to 1 for the whole long suite, or to one of {}",
                    names.join(", ")
                )
            }),
        }
    }

    pub fn is_long(self) -> bool {
        matches!(self, Self::Long | Self::LongPart(_))
    }

    /// Whether a test runs. `position` is its index in the list of the executable's tests.
    pub fn includes(self, executable: &str, test: &str, position: usize) -> bool {
        match self {
            Self::Short if [CHAOS, CONSOLE, EVENTS, S3].contains(&executable) => {
                SHORT_SELECTION.contains(&(executable, test))
            }
            Self::Short | Self::Full | Self::Long => true,
            Self::LongPart(part) => part.includes(executable, test, position),
        }
    }

    /// The variables from which the tests read the size. They do not know the names of the parts.
    pub fn variables(self) -> Vec<(&'static str, String)> {
        let mut variables = Vec::new();
        if self.is_long() {
            variables.push(("CAIRN_LONG", "1".to_owned()));
        }
        if let Self::LongPart(Part::Simulation(number)) = self {
            variables.push(("CAIRN_SHARE", format!("{number}/{SIMULATION_PARTS}")));
        }
        variables
    }
}

/// A test of the short selection that the executable does not have, presumably because it was renamed.
pub fn missing_from_selection(executable: &str, tests: &[String]) -> Option<&'static str> {
    let selected = SHORT_SELECTION.iter().filter(|(name, _)| *name == executable);
    selected.map(|(_, test)| *test).find(|test| !tests.iter().any(|existing| existing == test))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_long_test_runs_in_exactly_one_part() {
        for executable in [CHAOS, CONSOLE, EVENTS, S3, "cairn/tidy", "cairn-gateway-tests/s3"] {
            for test in ["power_failure::a", "soak::a", "cluster::a"] {
                for position in 0..10 {
                    let parts = Part::all().into_iter().filter(|part| part.includes(executable, test, position));
                    assert_eq!(parts.count(), 1, "{executable} {test} {position}");
                }
            }
        }
    }

    #[test]
    fn each_share_of_the_seeds_runs_in_exactly_one_part() {
        let sizes = Part::all().into_iter().map(Size::LongPart).filter(|size| size.includes(SIMULATOR, "a", 0));
        let shares: Vec<_> = sizes.map(|size| size.variables().pop().unwrap().1).collect();
        let expected: Vec<_> = (1..=SIMULATION_PARTS).map(|number| format!("{number}/{SIMULATION_PARTS}")).collect();
        assert_eq!(shares, expected);
    }

    #[test]
    fn short_suite_leaves_out_only_tests_with_real_processes() {
        assert!(Size::Short.includes(SIMULATOR, "a", 0));
        assert!(Size::Short.includes("cairn-gateway-tests/s3", "a", 0));
        assert!(Size::Short.includes(S3, "boto3::basic_operations", 0));
        assert!(!Size::Short.includes(S3, "a", 0));
        assert!(Size::Full.includes(S3, "a", 0));
    }

    #[test]
    fn unknown_size_is_refused() {
        assert_eq!(Size::from_variables("1", "chaos-2"), Ok(Size::LongPart(Part::Chaos(2))));
        assert!(Size::from_variables("", "chaos-0").unwrap_err().contains("chaos-1"));
        assert!(Size::from_variables("yes", "").is_err());
    }

    #[test]
    fn every_part_is_documented() {
        let page = include_str!("../../../docs/testing.md");
        for part in Part::all() {
            let is_inside_range = match part {
                Part::Chaos(number) => 1 < number && number < CHAOS_PARTS,
                Part::Simulation(number) => 1 < number && number < SIMULATION_PARTS,
                _ => false,
            };
            assert!(is_inside_range || page.contains(&format!("`{}`", part.name())), "{part:?}");
        }
    }
}
