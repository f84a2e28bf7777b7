//! The top-level commands and their dispatch. Each submodule has the arguments, API calls and rendering of one command.

mod alert;
mod apply;
mod audit;
mod aws_endpoint;
mod backup;
mod bench;
mod bucket;
mod commit;
mod console;
mod drain;
mod drive;
mod du;
mod env;
mod explain;
mod extract;
mod grammar;
mod health;
mod help;
mod history;
mod identity;
mod jobs;
mod kms;
mod limit;
mod log;
mod migrate;
mod node;
pub mod pasteable;
mod placement;
mod profile;
mod quarantine;
mod raft;
mod rebalance;
mod recover;
mod repair;
mod report;
mod scrub;
mod secret;
mod server;
mod sso;
mod standby;
mod status;
mod tables;
mod target;
mod top;
mod trace;
mod unreadable;
mod upgrade;
mod website;
mod zone;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ExitCode, Termination};

use cairn_node::config::node::NodeConfig;
use clap::{FromArgMatches as _, Parser, Subcommand};
use tokio::runtime::Builder;

use crate::connection::ConnectionArgs;
use crate::{dev, logging};

/// An S3-compatible, erasure-coded object store that one person can run
#[derive(Debug, Parser)]
#[command(name = "cairn", version, propagate_version = true, max_term_width = 110)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local development server that uses directories as drives
    ///
    /// The first start creates the directories, a cluster and credentials; later starts reuse them. If drive directories are
    /// missing, up to the number of parity chunks, they are replaced and rebuilt. With --processes, runs a multi-process cluster.
    ///
    /// With --temp, runs a throw-away server for tests. Any number of them can run side by side.
    #[command(
        after_help = "Examples:\n  cairn dev\n  cairn dev --temp --default-buckets test\n  cairn dev --temp --listen 127.0.0.1:0 --seed fixtures --json --exit-with-parent\n  cairn dev --dir /srv/cairn --listen 127.0.0.1:9000 --drives 6\n  cairn dev --listen 127.0.0.1:0      # select a free port and print it\n  cairn dev --processes 6             # six nodes on ports 9000 to 9005; kill any two"
    )]
    Dev(dev::DevArgs),
    /// Run a server on this machine's drives, alone or as a node of a cluster
    ///
    /// Drives are identified by their contents, so their order and mount points may change. The first start formats empty drives.
    /// On the drives of a stopped MinIO, it takes over the buckets and users, and leaves MinIO's files unchanged.
    ///
    /// For a cluster, run the same command with --peers and the same secret on every node, in any order. The cluster forms once all
    /// listed peers are running and empty. A node that is started later joins it.
    ///
    /// Exit code: 0 after a shutdown, 3 if the same node is or was already running at another address, 1 on any other failure.
    #[command(
        after_help = "Examples:\n  cairn server ./data\n  cairn server '/srv/disk-{1..6}'\n  cairn server --peers cairn-1,cairn-2,cairn-3 --cluster-secret-file /etc/cairn/secret '/srv/disk-{1..4}'\n  cairn server --config /etc/cairn/cairn.toml"
    )]
    Server(server::ServerArgs),
    /// List, drain and remove nodes, or convert a standalone server
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Show whether the data is safe, how much more fits, and what to do next
    ///
    /// Checks the drives, the nodes, their clocks and keys, the backups and the other protections. Each problem is followed by its name in
    /// brackets, which `cairn explain` accepts.
    ///
    /// With --verbose, Healing says what would follow the next drive failure. Estimate gives the durability: with N nines, the probability of losing any data within a year through independent drive failures is at most 1 in 10^N.
    ///
    /// Exit code: 0 if the first line says SAFE or HEALTHY, 3 if a problem needs attention, 1 if no node responds.
    #[command(
        after_help = "Examples:\n  cairn status --dir ./cairn-data\n  cairn status --verbose\n  cairn status --endpoint http://127.0.0.1:9000 --json"
    )]
    Status(status::StatusArgs),
    /// Check that a server is ready, without credentials
    ///
    /// Finds the server on this machine through its state directory, CAIRN_LISTEN or CAIRN_CONFIG, and accepts any certificate from
    /// it. A server is ready when it serves requests and has a quorum. One check takes at most four seconds.
    ///
    /// Exit code: 0 if the check succeeds, 1 if it does not.
    #[command(
        after_help = "Examples:\n  cairn health\n  cairn health --live\n  cairn health --endpoint http://10.0.0.1:9000 --wait 2m"
    )]
    Health(health::HealthArgs),
    /// The same as `cairn status --verbose`
    ///
    /// Exit code: 0 if no problem needs attention, 3 if one does, 1 if no node responds.
    #[command(hide = true, after_help = "Example:\n  cairn doctor")]
    Doctor(ConnectionArgs),
    /// Explain a problem that the status has named
    #[command(after_help = "Examples:\n  cairn explain drive-nearly-full\n  cairn explain")]
    Explain(explain::ExplainArgs),
    /// Verify the usage counters against the metadata
    ///
    /// Counts all objects, versions, chunks and references at one log index while the server keeps running, and compares the result
    /// with the ledger, the counters that each operation updates. With --physical, also checks the chunks on the drives.
    ///
    /// This is not an audit log. For who did what, see `cairn log tail --audit`, `cairn trace` and the setting --access-log.
    ///
    /// Exit code: 0 if everything matches, 3 if something differs or could not be checked, 1 if no node responds.
    #[command(after_help = "Examples:\n  cairn audit\n  cairn audit --physical --json")]
    Audit(audit::AuditArgs),
    /// List objects that cannot be read because of missing drives or bad blocks
    ///
    /// Objects marked `lost` have lost too many chunks. Objects marked `unreachable` become readable when their drives return.
    /// With --json, prints one JSON document per line.
    ///
    /// Exit code: 0 if all objects are readable, 3 if some are not, 1 if no node responds.
    #[command(after_help = "Examples:\n  cairn unreadable\n  cairn unreadable photos --json | jq -r .key")]
    Unreadable(unreadable::UnreadableArgs),
    /// Show which drives store an object
    #[command(subcommand)]
    Placement(placement::PlacementCommand),
    /// Show who changed what
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Show live requests from all nodes, with the reason of each denial
    ///
    /// Prints one line for each request when it ends: time, request id, status, duration, size, client address, caller, operation and
    /// target. With --json, prints one JSON document per line. Notices, such as unreachable nodes, go to standard error.
    #[command(
        after_help = "Examples:\n  cairn trace\n  cairn trace --user app --status 403    # why is this user denied?\n  cairn trace --bucket photos --min-duration 500ms --for 1m\n  cairn trace --errors --count 10 --json"
    )]
    Trace(trace::TraceArgs),
    /// Watch the traffic, and see who causes it
    ///
    /// Shows the last five seconds, sparklines of the last three minutes, and the bottleneck of each node. The latencies p50 and p99 are
    /// the time until a response begins, and leave out uploads above 1 MiB. With --by, shows the busiest clients of two seconds, and the
    /// requests that are running now. Refreshes until interrupted. With --json, or if standard output is not a terminal, prints one snapshot.
    #[command(after_help = "Examples:\n  cairn top\n  cairn top --by user\n  cairn top --by address --json")]
    Top(top::TopArgs),
    /// Show what uses the space, by bucket, folder or user
    ///
    /// Separates current objects, old versions, history and unfinished uploads. Sizes are those that clients see: they include
    /// neither parity nor compression, and each copy of an object counts. Without arguments, a second table shows what each drive holds.
    #[command(after_help = "Examples:\n  cairn du\n  cairn du photos/2026/\n  cairn du --by user --json")]
    Du(du::DuArgs),
    /// Write an archive to attach to a bug report
    ///
    /// It has the status and the jobs, and each node's release, settings, drives, recent log lines and metrics. If no node
    /// responds, it describes the drives of this machine.
    ///
    /// It has no secret, and no name or data of an object. The text of errors is left out, because it may quote them. It does
    /// have host names, addresses, paths of drives, and the names of buckets and targets.
    #[command(after_help = "Examples:\n  cairn report\n  cairn report --output bug.tar.gz /mnt/disk-1 /mnt/disk-2")]
    Report(report::ReportArgs),
    /// Print a one-time link that logs in to the web console
    ///
    /// The link logs in with the credentials that this command uses. It works once, and expires after an hour.
    #[command(
        after_help = "Examples:\n  cairn console\n  xdg-open \"$(cairn console --endpoint http://10.0.0.1:9000)\""
    )]
    Console(ConnectionArgs),
    /// Print the endpoint and root key as environment variables for S3 clients
    #[command(after_help = "Example:\n  eval \"$(cairn env)\" && aws s3 ls")]
    Env(ConnectionArgs),
    /// Make buckets, users, keys and policies match a file
    ///
    /// Validates the whole file, compares it with the server, and changes only what differs. Whatever the file omits is left as it is:
    /// no bucket, user, group, role, policy or key is ever deleted. A field that the file has is set exactly, so a list replaces the
    /// current list.
    #[command(
        after_help = "File (see docs/how-to/apply.md):\n  [buckets.photos]\n  versioning = true\n\n  [users.app]\n  access.photos = \"read-write\"\n  keys.app-key = { secret_env = \"APP_SECRET\" }\n\nExamples:\n  cairn apply setup.toml --dry-run\n  cairn apply setup.toml\n  cairn export | cairn apply - --endpoint http://10.0.0.1:9000"
    )]
    Apply(apply::ApplyArgs),
    /// Print buckets, users and policies as a file for `cairn apply`
    ///
    /// Covers the caller's account. The file has no secrets: access keys appear only as comments.
    #[command(after_help = "Examples:\n  cairn export > setup.toml\n  cairn export --json | jq .buckets")]
    Export(ConnectionArgs),
    /// Add users and give them access to buckets
    #[command(subcommand)]
    User(identity::user::UserCommand),
    /// Add, disable and rotate access keys
    #[command(subcommand)]
    Key(identity::key::KeyCommand),
    /// Manage groups of users
    #[command(subcommand)]
    Group(identity::group::GroupCommand),
    /// Manage roles, which are assumed with temporary credentials
    #[command(subcommand)]
    Role(identity::role::RoleCommand),
    /// Manage policies, and check why a request is denied
    #[command(subcommand)]
    Policy(identity::policy::PolicyCommand),
    /// Manage accounts, which separate tenants
    #[command(subcommand)]
    Account(identity::account::AccountCommand),
    /// List, add, replace and drain drives
    #[command(subcommand)]
    Drive(drive::DriveCommand),
    /// Add, list and remove buckets, and read, rewind or fork their history
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Add, list, remove and schedule snapshots of a bucket
    #[command(subcommand)]
    Snapshot(history::snapshot::SnapshotCommand),
    /// List and restore Iceberg tables, and delete the files of dropped ones
    #[command(subcommand)]
    Tables(tables::TablesCommand),
    /// Change several objects of a bucket atomically
    ///
    /// Applies up to 100 conditional puts, copies, deletes and checks: all of them, or none.
    #[command(
        after_help = "File (see docs/how-to/atomic-commits.md):\n  {\"members\": [\n    {\"op\": \"put\", \"key\": \"index.html\", \"file\": \"index.html\", \"if_none_match\": \"*\"},\n    {\"op\": \"copy\", \"key\": \"video.mp4\", \"source\": \"staging/video.mp4\"},\n    {\"op\": \"delete\", \"key\": \"staging/video.mp4\"}\n  ]}\n\nExamples:\n  cairn commit site release.json\n  cairn commit site release.json --token release-2 --json"
    )]
    Commit(commit::CommitArgs),
    /// Add and watch the servers that receive notifications and replicas
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// Send a bucket's events to a target
    #[command(subcommand)]
    Notification(target::NotificationCommand),
    /// Replicate a bucket to another S3 server, and verify the replica
    #[command(subcommand)]
    Replication(target::ReplicationCommand),
    /// Copy buckets and users from another S3 server, or from MinIO's drives
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    /// Show and set rate limits, storage quotas and the number of buckets
    #[command(subcommand, alias = "quota")]
    Limit(limit::LimitCommand),
    /// List and set failure domains (zones)
    #[command(subcommand)]
    Zone(zone::ZoneCommand),
    /// Manage storage classes and their erasure coding
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Show, pause and throttle repair
    ///
    /// Repair rebuilds the data of a failed drive by itself. If too much was lost for that, see `cairn restore --help` or
    /// `cairn recover --help`; to undo a mistake, see `cairn bucket rewind --help` or `cairn bucket undelete --help`.
    #[command(subcommand)]
    Repair(repair::RepairCommand),
    /// Redistribute data after drives or zones have changed
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceCommand),
    /// List, pause and resume background jobs
    #[command(after_help = "Examples:\n  cairn jobs\n  cairn jobs show replication\n  cairn jobs pause expiration")]
    Jobs(jobs::JobsArgs),
    /// Verify the checksums of stored data
    #[command(subcommand)]
    Scrub(scrub::ScrubCommand),
    /// Keep a second site ready to take over, and switch between the two
    #[command(subcommand)]
    Standby(standby::StandbyCommand),
    /// Get a message when the data needs attention, and when it has recovered
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Publish a bucket as a website, at its own host name
    #[command(subcommand)]
    Website(website::WebsiteCommand),
    /// Back up the objects and the metadata, and check the backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// List Raft members, change voters and transfer leadership
    ///
    /// The leader maintains the number of voters automatically and replaces voters that have failed. It never promotes a node that was
    /// removed with `cairn raft rm`, or one without the `metadata` role.
    #[command(subcommand)]
    Raft(raft::RaftCommand),
    /// Show the releases of the nodes, and finalize an upgrade
    ///
    /// After a new release is installed, the cluster keeps writing what the previous one can read, so that the nodes can return to
    /// it. Finalizing enables the new features and ends that.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Revoke join tokens, temporary keys and console logins
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Show, reload and rotate the master keys for encryption at rest
    #[command(subcommand)]
    Kms(kms::KmsCommand),
    /// Set up single sign-on with OpenID Connect or LDAP, and log in
    #[command(subcommand)]
    Sso(sso::SsoCommand),
    /// Recover from a lost quorum, or rebuild the metadata from the drives
    ///
    /// Use it if the drives have the data but the server cannot start. For a backup, see `cairn restore --help`; for one failed
    /// drive, `cairn repair --help`; and to undo a mistake, `cairn bucket rewind --help` or `cairn bucket undelete --help`.
    ///
    /// Run it on one stopped node, with the settings of `cairn server`, and start `cairn server` on the other survivors. It takes the
    /// most advanced copy of the metadata, shows what may be lost, and on confirmation makes this node the only voter of a new
    /// generation of the cluster. The other nodes then join it. It is refused while a quorum answers.
    ///
    /// If no node has a usable log, --scan rebuilds the metadata from the backup that the cluster keeps on its data drives. That needs
    /// no key and no cluster.json, and also works for a standalone server.
    ///
    /// If the nodes have halted because applying a log entry panics, --before continues without it. That also works for a standalone
    /// server and for the drives of `cairn dev`.
    ///
    /// A node that has only lost its state directory needs no recovery: see `cairn node token --help`.
    ///
    /// No chunk is deleted until `cairn recover finish`. An interrupted command can be repeated.
    #[command(
        after_help = "Examples:\n  cairn recover --config /etc/cairn/cairn.toml --dry-run\n  cairn recover --config /etc/cairn/cairn.toml\n  cairn recover --config /etc/cairn/cairn.toml --scan\n  cairn recover --scan /mnt/disk-1 /mnt/disk-2 /mnt/disk-3 /mnt/disk-4\n  cairn recover --config /etc/cairn/cairn.toml --before 5120\n  cairn recover cairn-data/drive-* --state cairn-data --before 5120\n  cairn recover status\n  cairn recover finish"
    )]
    Recover(Box<recover::RecoverArgs>),
    /// Get ordinary files out of a backup, or out of the drives of a stopped server
    ///
    /// It needs no server and changes nothing at its source. Without --output, it lists the buckets, or the objects of one. Every
    /// byte is verified, and each file gets its object's time. No existing file is replaced, and the same command continues after
    /// an interruption.
    ///
    /// A key that cannot be a file name gets another name, which is printed; see docs/reference/extract.md. If the bucket has
    /// history or versions, `cairn bucket restore` is quicker.
    ///
    /// Exit code: 0 on success, 3 if some objects were skipped or may be missing, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn extract --from /mnt/backup --key-file backup.key\n  cairn extract photos/2026 --from s3://backups/cairn --key-file backup.key --to 3d --output restored\n  cairn extract --drives /mnt/disk-1 /mnt/disk-2 /mnt/disk-4 /mnt/disk-6 --master-keys master.keys --output all"
    )]
    Extract(Box<extract::ExtractArgs>),
    /// Restore an external backup, onto new drives or the cluster's own
    ///
    /// It replaces everything. For some files or one bucket, see `cairn extract --help` or `cairn bucket restore --help`; if the drives
    /// are intact, `cairn recover --help`; and for one failed drive, `cairn repair --help`.
    ///
    /// Run it on one stopped node, with the settings of `cairn server`. It reads and verifies the backup, shows what may be lost, and
    /// on confirmation makes this node the only voter of a new generation of the cluster. It is refused while a quorum answers. It also
    /// writes cluster.json, if that is missing.
    ///
    /// If the backup has the objects, the drives can be empty directories, of any number. The server then reads the objects from
    /// the backup at once, and fills the drives after `cairn recover finish`. With --peers, it becomes the first node of a cluster.
    ///
    /// Otherwise the drives must still hold the chunks. No chunk is deleted until `cairn recover finish`.
    #[command(
        after_help = "Examples:\n  cairn restore /new/disk-1 /new/disk-2 /new/disk-3 --state /new/state --from s3://backups/cairn --key-file backup.key\n  cairn restore drill/disk --state drill/state --from s3://backups/cairn --key-file backup.key --drill\n  cairn restore --config /etc/cairn/cairn.toml --from /mnt/backup --key-file backup.key --dry-run\n  cairn restore --config /etc/cairn/cairn.toml --from s3://backups/cairn --key-file backup.key\n  cairn restore /srv/disk-1 /srv/disk-2 --from /mnt/backup --key-file backup.key --to 2026-03-01T14:30:00Z\n  cairn restore /copy/disk-1 /copy/disk-2 --state /copy/state --from /mnt/backup --key-file backup.key --drill"
    )]
    Restore(Box<recover::RestoreArgs>),
    /// Benchmark any S3 server
    ///
    /// Uses a temporary bucket and deletes it afterwards. If new buckets have history, the data stays until it expires, or until
    /// `cairn bucket purge-history BUCKET --deleted`. Object data is incompressible.
    ///
    /// Exit code: 0 on success, 1 if an operation or the cleanup failed.
    #[command(
        after_help = "Examples:\n  cairn bench put                      # the server in ./cairn-data, 10 MiB objects, concurrency 20\n  cairn bench put --size 4KiB --concurrency 64 --duration 10s --json\n  cairn bench get --endpoint http://127.0.0.1:9000 --size 16MiB --concurrency 8 --verify\n  cairn bench get --endpoint https://s3.example.org --ca ./ca.pem\n  cairn bench mixed --mix 45/30/15/10\n  cairn bench compare http://127.0.0.1:9000 http://127.0.0.1:9100"
    )]
    Bench(Box<bench::BenchArgs>),
    /// Print a shell completion script
    #[command(
        after_help = "Examples:\n  source <(cairn completions bash)\n  cairn completions zsh > ~/.zfunc/_cairn\n  cairn completions fish > ~/.config/fish/completions/cairn.fish"
    )]
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    #[command(after_help = "Example:\n  cairn man /usr/local/share/man/man1")]
    Man {
        /// The directory for the pages, which is created if necessary
        dir: PathBuf,
    },
}

impl Cli {
    /// Parses the process's arguments. Exits after printing help or a usage error.
    pub fn from_arguments() -> anyhow::Result<Self> {
        let mut arguments: Vec<OsString> = std::env::args_os().collect();
        // The container image runs `cairn --command-from-env` by default, so that CAIRN_COMMAND can select the command on
        // platforms that let the user set only environment variables.
        if arguments.len() == 2 && arguments[1] == "--command-from-env" {
            arguments.pop();
            arguments.extend(std::env::var("CAIRN_COMMAND").unwrap_or_default().split_whitespace().map(OsString::from));
        }
        let definition = &mut help::command();
        let arguments = grammar::move_shared_options(definition, arguments);
        let arguments = aws_endpoint::apply(definition, arguments)?;
        Ok(Self::parse_with(definition, arguments).unwrap_or_else(|error| error.exit()))
    }

    fn parse_with(definition: &mut clap::Command, arguments: Vec<OsString>) -> Result<Self, clap::Error> {
        let arguments = grammar::move_shared_options(definition, arguments);
        let matches = definition.try_get_matches_from_mut(&arguments);
        Self::from_arg_matches_mut(&mut matches.map_err(|error| grammar::add_tip(error, definition, &arguments))?)
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Command::Dev(mut args) => {
                let (config, options, _temporary_dir) = dev::prepare(&mut args)?;
                serve(&NodeConfig { state: args.dir.clone(), ..config.clone() }, dev::run(args, config, options))
            }
            Command::Server(args) => server::run(args),
            Command::Node(command) => node::run(command),
            Command::Status(args) => client(status::run(args)),
            Command::Health(args) => client(health::run(args)),
            Command::Trace(args) => client(trace::run(args)),
            Command::Top(args) => client(top::run(args)),
            Command::Du(args) => client(du::run(args)),
            Command::Report(args) => client(report::run(args)),
            Command::Doctor(args) => client(status::doctor::run(args)),
            Command::Explain(args) => explain::run(&args).map(|()| ExitCode::SUCCESS),
            Command::Audit(args) => client(audit::run(args)),
            Command::Unreadable(args) => client(unreadable::run(args)),
            Command::Placement(command) => client(placement::run(command)),
            Command::Log(command) => client(log::run(command)),
            Command::Console(args) => client(console::run(args)),
            Command::Env(args) => env::run(&args).map(Termination::report),
            Command::Apply(args) => client(apply::apply(args)),
            Command::Export(args) => client(apply::export(args)),
            Command::User(command) => client(identity::user::run(command)),
            Command::Key(command) => client(identity::key::run(command)),
            Command::Group(command) => client(identity::group::run(command)),
            Command::Role(command) => client(identity::role::run(command)),
            Command::Policy(command) => client(identity::policy::run(command)),
            Command::Account(command) => client(identity::account::run(command)),
            Command::Drive(command) => client(drive::run(command)),
            Command::Limit(command) => client(limit::run(command)),
            Command::Bucket(command) => client(bucket::run(command)),
            Command::Snapshot(command) => client(history::snapshot::run(command)),
            Command::Tables(command) => client(tables::run(command)),
            Command::Commit(args) => client(commit::run(args)),
            Command::Target(command) => client(target::run(command)),
            Command::Notification(command) => client(target::notification(command)),
            Command::Replication(command) => client(target::replication(command)),
            Command::Migrate(command) => client(migrate::run(command)),
            Command::Zone(command) => client(zone::run(command)),
            Command::Profile(command) => client(profile::run(command)),
            Command::Repair(command) => client(repair::run(command)),
            Command::Rebalance(command) => client(rebalance::run(command)),
            Command::Jobs(args) => client(jobs::run(args)),
            Command::Scrub(command) => client(scrub::run(command)),
            Command::Standby(command) => client(standby::run(command)),
            Command::Alert(command) => client(alert::run(command)),
            Command::Website(command) => client(website::run(command)),
            Command::Backup(command) => client(backup::run(command)),
            Command::Raft(command) => client(raft::run(command)),
            Command::Upgrade(command) => client(upgrade::run(command)),
            Command::Secret(command) => client(secret::run(command)),
            Command::Kms(command) => client(kms::run(command)),
            Command::Sso(command) => client(sso::run(command)),
            Command::Recover(args) => recover::recover(*args),
            Command::Extract(args) => extract::run(&args),
            Command::Restore(args) => recover::restore(&args),
            Command::Bench(args) => bench::run(&args),
            Command::Man { dir } => help::write_manual(&dir).map(|()| ExitCode::SUCCESS),
            Command::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut help::command(), "cairn", &mut script);
                std::io::stdout().write_all(&script)?;
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

/// Runs a client command. A command that returns `Ok(())` exits with code 0.
fn client(command: impl Future<Output = anyhow::Result<impl Termination>>) -> anyhow::Result<ExitCode> {
    block_on(command).map(Termination::report)
}

fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    Builder::new_current_thread().enable_all().build()?.block_on(command)
}

/// Runs a server until it shuts down.
fn serve(config: &NodeConfig, server: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    logging::init(&config.log)?;
    cairn_node::report::set_config(config);
    if let Some(warning) = cairn_platform::startup_warning() {
        tracing::warn!(%warning, "this platform has limits");
    }
    cairn_node::file_limit::raise_limit();
    cairn_node::threads::run(server)?.map(|()| ExitCode::SUCCESS)
}

/// Parses a command line whose arguments are separated by single spaces.
#[cfg(test)]
fn parse(line: &str) -> Result<Command, clap::Error> {
    Cli::try_parse_from(line.split(' ')).map(|cli| cli.command)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn command_definition_is_consistent() {
        help::command().debug_assert();
    }

    #[test]
    fn endpoint_and_dir_are_mutually_exclusive() {
        let status = |line: &str| match parse(line).unwrap() {
            Command::Status(args) => args.connection,
            other => panic!("{other:?}"),
        };
        assert_eq!(status("cairn status --dir x").dir, Some(PathBuf::from("x")));
        assert_eq!(status("cairn status --endpoint http://127.0.0.1:1").dir, None);
        assert!(parse("cairn status --endpoint http://x --dir y").is_err());
    }

    #[test]
    fn dev_arguments_are_validated() {
        assert!(parse("cairn dev --listen nowhere").is_err());
        assert!(parse("cairn dev --listen localhost:9000").is_ok());
        assert!(parse("cairn dev --processes 6 --drives 6").is_err());
        for flags in ["--temp --dir x", "--temp --drives 2", "--temp --processes 3", "--seed x", "--seed x --dir y"] {
            assert!(parse(&format!("cairn dev {flags}")).is_err(), "{flags}");
        }
    }

    #[test]
    fn every_shell_can_complete_every_command() {
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut help::command(), "cairn", &mut script);
            let script = String::from_utf8(script).unwrap();
            for command in help::command().get_subcommands() {
                assert!(script.contains(command.get_name()), "{} for {shell}", command.get_name());
            }
        }
    }
}
