//! What can be typed: commands, flags and their help.

pub mod bench;
pub mod drain;
pub mod help;
pub mod life;
pub mod placement;
pub mod profile;
pub mod quota;
pub mod repair;
pub mod secret;
pub mod zone;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use cairn_core::DriveId;
use clap::{Args, Parser, Subcommand};

use cairn_node::config::log_retention::History;
use cairn_node::config::tls::TlsArgs;

pub use bench::BenchArgs;
pub use drain::DrainArgs;
pub use life::{CanStopArgs, InitArgs, JoinArgs, PlaceArgs, RemoveNodeArgs, TokenArgs};
pub use placement::{ExplainArgs, PlacementCommand, ScrubCommand, UnreadableArgs};
pub use profile::ProfileCommand;
pub use quota::QuotaArgs;
pub use repair::{RebalanceCommand, RepairCommand, ThrottleArgs};
pub use secret::{RenewArgs, RotateArgs, SecretCommand};
pub use zone::ZoneCommand;

/// An S3-compatible, erasure-coded object store that one person can run.
#[derive(Debug, Parser)]
#[command(name = "cairn", version, propagate_version = true, max_term_width = 110)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Try it out: everything in one process, with directories as drives.
    ///
    /// With `--processes`, a whole cluster of processes instead, one drive each.
    ///
    /// The first start makes the directories, a cluster on them and credentials; later starts find all of it again.
    /// Up to as many drive directories as there are parity chunks may be missing at a start: they are declared lost,
    /// fresh ones take their places and are rebuilt.
    #[command(
        after_help = "Examples:\n  cairn dev\n  cairn dev --dir /srv/cairn --listen 127.0.0.1:9000 --drives 6\n  cairn dev --listen 127.0.0.1:0      # takes a free port and prints it\n  cairn dev --processes 6             # six nodes on ports 9000 to 9005; kill any two"
    )]
    Dev(DevArgs),
    /// Run one machine: all roles in one process, on real drives.
    ///
    /// Drives are known by what is on them, so directories may be named in any order and be mounted anywhere. Up to as many
    /// drives as there are parity chunks may be missing. The first start says --form, once. The root key comes from
    /// CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY; without them one is drawn on the first start, and written to
    /// credentials.json in the state directory, readable by its owner alone.
    #[command(
        after_help = "Examples:\n  cairn server --form /srv/disk-1 /srv/disk-2 /srv/disk-3 /srv/disk-4 /srv/disk-5 /srv/disk-6\n  cairn server --config /etc/cairn/server.toml\n  cairn drive replace disk-3 /srv/disk-7    # gives the place of a lost drive to a fresh one"
    )]
    Server(ServerArgs),
    /// Make the first node of a cluster: its id and secret, this node's files, and fresh drives.
    ///
    /// Writes cluster.json, node.toml and credentials.json, the root key: that of CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY, or
    /// one that is drawn. With --from-server the drives are those of a machine that ran alone, and everything on them stays.
    #[command(
        after_help = "Examples:\n  cairn init /srv/disk-1 /srv/disk-2 --listen 10.0.0.1:7000\n  cairn init /srv/disk-* --listen 10.0.0.1:7000 --zone rack-1 --run    # and run it\n  cairn init --from-server /srv/disk-1 /srv/disk-2 /srv/disk-3 --listen 10.0.0.1:7000\n  cairn init --recover /srv/disk-1 /srv/disk-2 --listen 10.0.0.1:7000    # all nodes lost their files"
    )]
    Init(InitArgs),
    /// Make this machine a node of a cluster that exists.
    ///
    /// Asks the cluster first, so that a wrong secret is noticed here, and writes node.toml and cluster.json. Then the node is started like
    /// any other. A drive of another cluster, foreign files, and a drive of a node that is alive elsewhere are refused.
    #[command(
        after_help = "Examples:\n  cairn node token                      # on any node: prints the token\n  cairn join /srv/disk-1 /srv/disk-2 --listen 10.0.0.2:7000 --token cairn-join-1-...\n  cairn join /srv/disk-* --listen 10.0.0.2:7000 --cluster ./cluster.json --seeds 10.0.0.1:7000 --run"
    )]
    Join(JoinArgs),
    /// Look for what makes the data less safe than it looks, and say how to mend it.
    ///
    /// Disks that share a device, filesystems that lack something, clocks that are apart, nodes that others cannot reach, releases that differ,
    /// secrets that everybody can read, nodes that do not encrypt while others do, certificates that end soon.
    ///
    /// Exit code: 0 when nothing is wrong now (advice is no failure), 3 when something is, 1 when nobody answers.
    #[command(after_help = "Examples:\n  cairn doctor\n  cairn doctor --endpoint http://10.0.0.1:9000 --json")]
    Doctor(AdminArgs),
    /// Say whether the data is safe: drives, redundancy, what is being repaired.
    ///
    /// Exit code: 0 when everything is fully redundant, 3 when it is not or there is no quorum, 1 when no node responds.
    #[command(
        after_help = "Examples:\n  cairn status --dir ./cairn-data\n  cairn status --endpoint http://127.0.0.1:9000 --json"
    )]
    Status(AdminArgs),
    /// Print the root key and the endpoint as environment variables for S3 clients.
    #[command(after_help = "Example:\n  eval \"$(cairn env)\" && aws s3 ls")]
    Env(AdminArgs),
    /// Look at drives, and replace them.
    #[command(subcommand)]
    Drive(DriveCommand),
    /// Look at buckets: what they hold, by the ledger that every change keeps.
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Run one member of a cluster, or look at the members.
    ///
    /// Everything about it stands in its file. A node that is new asks any other for its part in the cluster and is sent
    /// what it needs; one that comes back goes on where it was.
    #[command(
        after_help = "Examples:\n  cairn node --config /etc/cairn/node.toml --form    # the first node of a cluster, once\n  cairn node --config /etc/cairn/node.toml\n  cairn node ls --dir ./cairn-data"
    )]
    Node(NodeArgs),
    /// Look at what fails together above a node, and say it.
    #[command(subcommand)]
    Zone(ZoneCommand),
    /// Change the secret with which nodes know each other.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Look at what repair does, pause it, and say how fast it may go.
    #[command(subcommand)]
    Repair(RepairCommand),
    /// Move data to where it would be written today: after drives were added.
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Recompute the ledger from everything there is, and say what does not balance.
    ///
    /// Counts every object, version, chunk and reference at one index of the log, on the server and while it serves, and
    /// compares that with the counts that each operation has kept. With `--physical`, also with what the drives say they hold.
    ///
    /// Exit code: 0 when everything balances, 3 when something does not or could not be compared, 1 when nobody answers.
    #[command(after_help = "Examples:\n  cairn audit\n  cairn audit --physical --json")]
    Audit(AuditArgs),
    /// List just those objects that cannot be read, because more of their drives are gone than they survive.
    ///
    /// `lost` are those whose chunks are gone, `unreachable` those that come back when drives answer again. All others are not
    /// affected. With --json, a JSON document a line.
    ///
    /// Exit code: 0 when every object can be read, 3 when some cannot, 1 when nobody answers.
    #[command(after_help = "Examples:\n  cairn unreadable\n  cairn unreadable photos --json | jq -r .key")]
    Unreadable(UnreadableArgs),
    /// Look at where data is.
    #[command(subcommand)]
    Placement(PlacementCommand),
    /// Look at what storage classes ask for, and give one to a bucket.
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Read everything back that drives hold, before somebody needs it and finds it rotten.
    #[command(subcommand)]
    Scrub(ScrubCommand),
    /// Look at the members of the log, or hand the lead over.
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Read the log: every change, who asked for it, and what came of it.
    #[command(subcommand)]
    Log(LogCommand),
    /// Put a load on any S3 server and say how fast it is.
    ///
    /// Works in a bucket of its own and removes it in the end. Exit code: 0, or 1 when an operation failed or something was
    /// left behind; the report says which. Bodies are not signed unless asked for, and do not compress.
    #[command(
        after_help = "Examples:\n  cairn bench put                      # the server in ./cairn-data, 10 MiB objects, 20 at once\n  cairn bench put --size 4KiB --concurrency 64 --duration 10s --json\n  cairn bench get --endpoint http://127.0.0.1:9000 --size 16MiB --concurrency 8 --verify\n  cairn bench get --endpoint https://s3.example.org --ca ./ca.pem\n  cairn bench mixed --mix 45/30/15/10"
    )]
    Bench(BenchArgs),
    /// Print a script that completes commands and flags in a shell.
    #[command(
        after_help = "Examples:\n  source <(cairn completions bash)\n  cairn completions zsh > ~/.zfunc/_cairn\n  cairn completions fish > ~/.config/fish/completions/cairn.fish"
    )]
    Completions {
        /// Which shell.
        shell: clap_complete::Shell,
    },
}

/// One member of a cluster.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct NodeArgs {
    /// What to do instead of running one.
    #[command(subcommand)]
    pub command: Option<NodeCommand>,
    /// The node's file.
    #[arg(long, value_name = "FILE", required = true)]
    pub config: Option<PathBuf>,
    /// A file of keys that seal what objects are encrypted with, in place of `master_keys` in the node's file. It must lie on no drive, and
    /// all nodes that serve S3 need the same keys.
    #[arg(long, value_name = "FILE")]
    pub master_keys: Option<PathBuf>,
    /// Form the cluster, if this node has no part in it yet and nobody who can be asked has one.
    #[arg(long)]
    pub form: bool,
    /// Take the calendar for so many seconds ahead of what it says: for tests of clocks that are wrong.
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 0)]
    pub clock_ahead: u64,
    /// Know no later version of the log's function than this one, as an earlier release would: for tests of upgrades.
    #[arg(long, hide = true, value_name = "VERSION", default_value_t = cairn_state_machine::FUNCTION_VERSION,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(cairn_state_machine::FUNCTION_VERSION)))]
    pub function: u8,
    /// End when standard input does: for whoever starts a node and may die without a word.
    #[arg(long, hide = true)]
    pub until_input_ends: bool,
}

/// What can be asked of nodes.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes: who is alive, who votes, who leads.
    ///
    /// Exit code: 0, 3 when there is no quorum and the list may be stale, 1 when no node responds.
    #[command(after_help = "Example:\n  cairn node ls --json")]
    Ls(AdminArgs),
    /// Print a token with which other machines join the cluster of this one.
    ///
    /// It holds the cluster's secret: whoever has it is a member. `cairn secret rotate` makes it worthless.
    #[command(after_help = "Example:\n  ssh one cairn node token")]
    Token(TokenArgs),
    /// Show one node: where it is, its part in the log, its drives.
    #[command(after_help = "Examples:\n  cairn node show 4f7a\n  cairn node show 10.0.0.2:7000")]
    Show {
        /// Which: its id or the beginning of it, or one of its addresses.
        node: String,
        /// Which server is asked.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Say whether everything stays readable and writable when a node is stopped, and if not, why.
    ///
    /// Exit code: 0 for yes, 3 for no, 1 when nobody answers (with --wait, for five minutes) or there is no such node.
    #[command(
        after_help = "Examples:\n  cairn node can-stop 4f7a\n  cairn node can-stop 10.0.0.2:7000 --wait && ssh two systemctl restart cairn-node"
    )]
    CanStop(CanStopArgs),
    /// Take all drives of a node out of use: what they hold moves to the others.
    ///
    /// Shows first what that means, and asks. The node goes on serving, and voting, until it is stopped.
    #[command(
        after_help = "Examples:\n  cairn node drain 10.0.0.2:7000 --wait\n  cairn node drain 10.0.0.2:7000 --undo"
    )]
    Drain(DrainArgs),
    /// Forget a node that is gone for good.
    ///
    /// Refused while it is alive, and while the log counts data on its drives: that is rebuilt on the others first. Its disks can never come
    /// back as what they were; empty ones can.
    ///
    /// Exit code: 0 when it is forgotten, 3 while its data is being rebuilt (say it again, or --wait), 1 when it is refused.
    #[command(after_help = "Examples:\n  cairn node remove 4f7a\n  cairn node remove 4f7a --gone --wait --yes")]
    Remove(RemoveNodeArgs),
}

/// What can be asked of buckets.
#[derive(Debug, Subcommand)]
pub enum BucketCommand {
    /// List the buckets: objects, versions, sizes, whether versions are kept. Counted, not estimated, and as of now.
    #[command(after_help = "Examples:\n  cairn bucket ls\n  cairn bucket ls --endpoint http://127.0.0.1:9000 --json")]
    Ls(AdminArgs),
    /// Say what one bucket holds.
    #[command(after_help = "Example:\n  cairn bucket usage photos --json")]
    Usage {
        /// Its name.
        bucket: String,
        /// Which server is asked.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Say how much a bucket may hold at most, or look.
    ///
    /// A write that would pass it is refused with QuotaExceeded (403). Counted when it is committed, so it is exact. What is there already
    /// stays, and whatever makes the bucket smaller is taken.
    #[command(
        after_help = "Examples:\n  cairn bucket quota photos --bytes 500GiB --objects 1000000\n  cairn bucket quota photos          # what it is\n  cairn bucket quota photos --none"
    )]
    Quota(QuotaArgs),
    /// Show or set how many buckets a user may own.
    ///
    /// The default is 10000. A bucket beyond the limit is refused with TooManyBuckets (400); existing buckets stay. Root keys have no limit.
    #[command(
        after_help = "Examples:\n  cairn bucket limit\n  cairn bucket limit --max 100\n  cairn bucket limit --user ACCESS_KEY --max 0"
    )]
    Limit(quota::BucketLimitArgs),
}

/// What can be asked of drives.
#[derive(Debug, Subcommand)]
pub enum DriveCommand {
    /// List the drives: state, what they hold, what is free, how fast they answer, how far the scrub is.
    ///
    /// Exit code: 0, 3 when there is no quorum and the list may be stale, 1 when no node responds.
    #[command(after_help = "Example:\n  cairn drive ls")]
    Ls(AdminArgs),
    /// Give the place of a lost drive to a fresh one: the old one is declared lost, and what it held is rebuilt.
    ///
    /// The server must run on the machine of the disk; of a cluster, the node there is asked. The old drive may not come back afterwards.
    #[command(
        after_help = "Examples:\n  cairn drive replace disk-3 /srv/disk-7 --dir /var/lib/cairn\n  cairn drive replace disk-a /srv/disk-c --endpoint http://10.0.0.1:9000    # a node of a cluster"
    )]
    Replace {
        /// The old drive: its path (in a cluster ADDRESS:PATH), a unique ending of the path, or its id.
        old: String,
        /// The directory of the fresh disk: there, and empty.
        new: PathBuf,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Take a drive out of use: what it holds moves to the others, and then it can be unplugged.
    ///
    /// Shows first what moves, whether there is room, how long it takes and what the cluster survives meanwhile, and asks. Reads
    /// and writes go on, and nothing is less safe for it. Refused where too few drives or too little room would be left.
    ///
    /// Exit code: 0, or 1 when nothing was changed.
    #[command(
        after_help = "Examples:\n  cairn drive drain disk-3 --wait\n  cairn drive drain disk-3 --undo\n  cairn drive drain disk-3 --yes --json    # for scripts"
    )]
    Drain(DrainArgs),
    /// Say which disk a drive is: directory, filesystem, device, model and serial number, where the system tells.
    #[command(after_help = "Example:\n  cairn drive identify /srv/disk-3")]
    Identify {
        /// The drive: its path (in a cluster ADDRESS:PATH), a unique ending of the path, or its id.
        drive: String,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Give the machine, or the node of a cluster, one drive more.
    #[command(after_help = "Example:\n  cairn drive add /srv/disk-7 && cairn rebalance plan")]
    Add {
        /// The directory of the fresh disk: there, and empty.
        new: PathBuf,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
}

/// How one machine is run.
#[derive(Debug, Args)]
pub struct ServerArgs {
    /// A directory on each disk, in any order. In the environment, and in one word, they are separated by colons.
    #[arg(value_name = "DIR", env = "CAIRN_DRIVES", value_delimiter = ':')]
    pub drives: Vec<PathBuf>,
    /// A file with what is not said here.
    #[arg(long, value_name = "FILE", env = "CAIRN_CONFIG")]
    pub config: Option<PathBuf>,
    /// Where S3 is served [default: 127.0.0.1:9000].
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_LISTEN", value_parser = parse_listen)]
    pub listen: Option<SocketAddr>,
    /// Where metrics are told to Prometheus, without a signature: /metrics, /health/live, /health/ready. Nowhere unless said.
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_METRICS", value_parser = parse_listen)]
    pub metrics: Option<SocketAddr>,
    /// Directory for the key files and the server's address, on no data drive [default: /var/lib/cairn]. Back up its
    /// cluster.json: access keys cannot be decrypted without it.
    #[arg(long, value_name = "DIR", env = "CAIRN_STATE")]
    pub state: Option<PathBuf>,
    /// Begin a new cluster on these directories, which hold none. To be said once, and never in a unit file.
    #[arg(long)]
    pub form: bool,
    /// These drives never come back: go on without them. Needed where fewer are left than each part of the log must lie on.
    /// A drive that is named here can never join again.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    pub without: Vec<DriveId>,
    /// With --without, where more drives are gone than the log survives: give up what only they held.
    #[arg(long, requires = "without")]
    pub accept_loss: bool,
    /// Keep each drive's index of chunks on that drive, with a cache of this size: half the memory for each chunk, and slower reads
    /// and starts. In memory unless said.
    #[arg(long, value_name = "MIB", env = "CAIRN_INDEX_CACHE_MIB")]
    pub index_cache_mib: Option<NonZeroU16>,
    /// Refuse signatures of version 2, with which older clients sign addresses. They do not cover all of a request.
    #[arg(long)]
    pub no_signature_v2: bool,
    /// A file of keys that seal what objects are encrypted with, a `NAME KEY` a line. It must lie on no drive. Without it only clients that
    /// send their own keys can have objects encrypted.
    #[arg(long, value_name = "FILE", env = "CAIRN_MASTER_KEYS")]
    pub master_keys: Option<PathBuf>,
    /// The certificate that S3 is served with.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// How much of the log is kept.
    #[command(flatten)]
    pub history: History,
}

/// What is audited.
#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
    /// Compare with what the drives hold, too.
    #[arg(long)]
    pub physical: bool,
}

/// What can be asked of the members of the log.
///
/// The leader sees to it by itself that as many nodes vote as the data needs, and replaces those that are gone. It gives no vote to
/// a node that was removed here, nor to one whose file does not give it the role `metadata`.
#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// List the members: who leads, who votes, how far each is.
    ///
    /// Exit code: 0, 3 when there is no quorum and the list may be stale, 1 when no node responds.
    #[command(after_help = "Example:\n  cairn raft status")]
    Status(AdminArgs),
    /// Give a member a vote, once it has caught up; also one whose node was removed.
    #[command(after_help = "Example:\n  cairn raft add 17")]
    Add(RaftChangeArgs),
    /// Have a member's node vote no more, until `cairn raft add`. Another one takes its seat first.
    ///
    /// The node goes on following the log and serving. The id of one that is gone is taken out for good: should the node come back, it
    /// gets another id, and no vote. Refused where no other node can take the seat.
    #[command(after_help = "Examples:\n  cairn raft remove 17\n  cairn raft remove 17 --fewer")]
    Remove {
        /// Even where no other node can take the seat: fewer vote then, so fewer may be lost.
        #[arg(long)]
        fewer: bool,
        /// Whom it is about.
        #[command(flatten)]
        args: RaftChangeArgs,
    },
    /// Have the leader hand the lead to another voter, and wait until it has.
    #[command(after_help = "Example:\n  cairn raft transfer 10.0.0.2:7000")]
    Transfer(RaftChangeArgs),
    /// Say that the clock of a machine that votes alone is right.
    ///
    /// Locks end by a time that no clock set ahead moves. One machine cannot tell such a clock from having been off or asleep, and
    /// lets locks end later by as long. Several voters go by what a majority's clocks say, and need nobody's word.
    #[command(after_help = "Example:\n  date && cairn raft believe-clock")]
    BelieveClock(AdminArgs),
}

/// Which member is meant.
#[derive(Debug, Args)]
pub struct RaftChangeArgs {
    /// The member's id or the address of its node, as `cairn raft status` shows them.
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// What can be asked of the log.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Print changes, oldest first: index, time, who asked, what, and whether it was refused.
    ///
    /// The log goes back seven days, or a GiB, or a twentieth of a drive, whichever is less; --history-days and --history-mib of the
    /// server say otherwise. What is about one bucket is
    /// found by its name or its id; buckets that had the same name one after the other are all meant.
    #[command(
        after_help = "Examples:\n  cairn log tail                               # the last hundred entries\n  cairn log tail --from 0 --json               # all that is kept, a JSON document a line\n  cairn log tail --follow --bucket photos"
    )]
    Tail(LogTailArgs),
}

/// Which changes are printed.
#[derive(Debug, Args)]
pub struct LogTailArgs {
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
    /// Begin with this entry [default: the last hundred].
    #[arg(long, value_name = "INDEX")]
    pub from: Option<u64>,
    /// Go on with what comes, until interrupted.
    #[arg(long)]
    pub follow: bool,
    /// Only what is about one bucket.
    #[arg(long, value_name = "NAME|ID")]
    pub bucket: Option<String>,
}

/// How a development server is run.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Where everything is kept; made when it is not there.
    #[arg(long, default_value = "./cairn-data", value_name = "DIR")]
    pub dir: PathBuf,
    /// Where S3 is served. Port 0 takes a free one and prints it.
    #[arg(long, default_value = "127.0.0.1:9000", value_name = "HOST:PORT", value_parser = parse_listen)]
    pub listen: SocketAddr,
    /// Where metrics are told to Prometheus, without a signature: /metrics, /health/live, /health/ready. Nowhere unless said.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen, conflicts_with = "processes")]
    pub metrics: Option<SocketAddr>,
    /// How many directories serve as drives [default: 6, or what DIR was formed with].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub drives: Option<u16>,
    /// Run so many node processes with one drive each; each serves S3, on consecutive ports from --listen
    /// [default: one process for all, or what DIR was formed with].
    #[arg(long, value_name = "N", conflicts_with = "drives", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub processes: Option<u16>,
    /// Refuse signatures of version 2, with which older clients sign addresses. They do not cover all of a request.
    #[arg(long)]
    pub no_signature_v2: bool,
    /// How many seconds a day of lifecycle rules lasts, to see them at work [default: 86400].
    #[arg(long, value_name = "SECONDS", conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub lifecycle_day: Option<u32>,
    /// The certificate that S3 is served with.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// How much of the log is kept.
    #[command(flatten)]
    pub history: History,
    /// End as by a kill when repair comes to this moment: for tests of what that leaves behind.
    #[arg(long, hide = true, value_name = "MOMENT", conflicts_with = "processes")]
    pub dies_at: Option<cairn_repair::moments::Moment>,
    /// Have the drive with this label say that it has stored what it has not: for tests of what repair makes of it.
    #[arg(long, hide = true, value_name = "LABEL", conflicts_with = "processes")]
    pub forgets: Option<String>,
}

/// Which server is asked, and how it answers.
#[derive(Debug, Args)]
pub struct AdminArgs {
    /// The directory of a server on this machine: endpoint and credentials are found there
    /// [default: CAIRN_DIR, or where one runs of ./cairn-data, /etc/cairn, /var/lib/cairn].
    #[arg(long, value_name = "DIR", conflicts_with = "endpoint")]
    pub dir: Option<PathBuf>,
    /// A server's address; credentials come from CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY, or AWS_ACCESS_KEY_ID
    /// and AWS_SECRET_ACCESS_KEY.
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Trust a server whose certificate these have signed (PEM). Without it: whom this machine trusts, and the certificates of servers
    /// that run on it.
    #[arg(long, value_name = "FILE", env = "CAIRN_CA")]
    pub ca: Option<PathBuf>,
    /// Print JSON for programs instead of a table for people.
    #[arg(long)]
    pub json: bool,
}

/// `HOST:PORT`, where HOST may be `localhost`.
fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let text = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    text.parse().map_err(|_| "not an address such as 127.0.0.1:9000 or [::1]:9000".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        help::whole().debug_assert();
    }

    #[test]
    fn an_endpoint_replaces_the_directory() {
        let asked = |line: &str| match Cli::try_parse_from(line.split(' ')).unwrap().command {
            Command::Status(args) => args,
            other => panic!("{other:?}"),
        };
        assert_eq!(asked("cairn status --dir x").dir, Some(PathBuf::from("x")));
        assert_eq!(asked("cairn status --endpoint http://127.0.0.1:1").dir, None);
        assert!(Cli::try_parse_from("cairn status --endpoint http://x --dir y".split(' ')).is_err());
        assert!(Cli::try_parse_from("cairn dev --listen nowhere".split(' ')).is_err());
        assert!(Cli::try_parse_from("cairn dev --listen localhost:9000".split(' ')).is_ok());
        assert!(Cli::try_parse_from("cairn dev --processes 6 --drives 6".split(' ')).is_err());
    }

    #[test]
    fn every_shell_can_complete_every_command() {
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut help::whole(), "cairn", &mut script);
            let script = String::from_utf8(script).unwrap();
            for command in help::whole().get_subcommands() {
                assert!(script.contains(command.get_name()), "{} for {shell}", command.get_name());
            }
        }
    }

    #[test]
    fn a_loss_is_accepted_for_drives_that_are_named() {
        let parsed = |line: &str| Cli::try_parse_from(line.split(' '));
        assert!(parsed("cairn server a b c --form").is_ok());
        assert!(parsed("cairn server a --accept-loss").is_err());
        let Ok(Cli { command: Command::Server(args) }) =
            parsed("cairn server a:b --without 00000000000000ab,00000000000000cd --accept-loss")
        else {
            panic!("refused")
        };
        assert_eq!((args.drives.len(), args.without), (2, vec![DriveId(0xab), DriveId(0xcd)]));
        assert!(parsed("cairn server a --without x").is_err());
        assert!(parsed("cairn drive replace disk-3 /srv/disk-7 --dir x").is_ok());
    }

    #[test]
    fn a_node_is_run_by_its_file_or_looked_at() {
        let parsed = |line: &str| Cli::try_parse_from(line.split(' '));
        assert!(parsed("cairn node").is_err());
        assert!(parsed("cairn node --config x --form").is_ok());
        assert!(parsed("cairn node ls --dir x").is_ok());
        assert!(parsed("cairn node --config x ls").is_err());
    }

    #[test]
    fn a_load_without_flags_is_what_others_measure_by() {
        let asked = |line: &str| match Cli::try_parse_from(line.split(' ')).unwrap().command {
            Command::Bench(args) => args.plan(),
            other => panic!("{other:?}"),
        };
        let plan = asked("cairn bench mixed");
        assert_eq!((plan.size, plan.concurrency, plan.mix().get), (10 << 20, 20, 45));
        assert_eq!(plan.check(), Ok(()));
        assert_eq!(asked("cairn bench get --size 4KiB").size, 4096);
        for silly in ["--size x", "--duration soon", "--mix 1/2", "--threads 0", "--size 1 --dir x --endpoint http://y"]
        {
            assert!(Cli::try_parse_from(format!("cairn bench put {silly}").split(' ')).is_err(), "{silly}");
        }
    }
}
