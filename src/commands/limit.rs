//! `cairn limit`: rate limits and storage quotas of users, roles, accounts and buckets, and how many buckets an account may own.

use anyhow::Context as _;
use cairn_admin_api::api::bucket::{BucketLimitRequest, SetBucketLimitRequest};
use cairn_admin_api::api::limit::{LimitKind, Limits, LimitsRequest, ListLimitsRequest, SetLimitsRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use cairn_loadgen::quantity::parse_size;
use clap::{ArgGroup, Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

#[derive(Debug, Subcommand)]
pub enum LimitCommand {
    /// Set rate limits and storage quotas; those that are not named stay as they are
    ///
    /// A request over a rate limit fails with SlowDown (503), and transfers are slowed to the bandwidth. A write over a quota fails
    /// with QuotaExceeded (403). Existing objects count toward a quota and are kept.
    #[command(
        group(ArgGroup::new("change").required(true).multiple(true).args(["requests", "bandwidth", "bytes", "objects", "max_buckets"])),
        after_help = "Examples:\n  cairn limit set --user app --requests 200 --bandwidth 50MiB --bytes 100GiB\n  cairn limit set --bucket photos --bytes 500GiB --requests 1000\n  cairn limit set --account research --max-buckets 20\n  cairn limit set --all-accounts --max-buckets 100"
    )]
    Set {
        #[command(flatten)]
        target: Target,
        /// Requests per second, over all nodes
        #[arg(long, value_name = "N")]
        requests: Option<u64>,
        /// Bytes per second of uploads and downloads together, over all nodes, such as 50MiB
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        bandwidth: Option<u64>,
        /// Maximum total size of all versions and of the parts of incomplete uploads, such as 500GiB. For a user or account, history counts too
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        bytes: Option<u64>,
        /// Maximum number of versions, delete markers, incomplete uploads and parts [default with --bytes: one per 512 bytes, at least 20000]
        #[arg(long, value_name = "N")]
        objects: Option<u64>,
        /// How many buckets an account may own; 10000 unless it is set. The default account has no limit
        #[arg(long, value_name = "N", conflicts_with_all = ["user", "role", "bucket"])]
        max_buckets: Option<u64>,
    },
    /// Show the limits and the storage usage of a user, role, account or bucket
    #[command(after_help = "Example:\n  cairn limit show --user app --json")]
    Show(Target),
    /// List all users, roles, accounts and buckets that have a limit
    #[command(after_help = "Example:\n  cairn limit ls")]
    Ls(ConnectionArgs),
    /// Remove the named limits, or all rate limits and quotas
    #[command(after_help = "Examples:\n  cairn limit rm --user app --bandwidth\n  cairn limit rm --account acme")]
    Rm {
        #[command(flatten)]
        target: Target,
        /// Remove the limit on requests per second
        #[arg(long)]
        requests: bool,
        /// Remove the limit on bytes per second
        #[arg(long)]
        bandwidth: bool,
        /// Remove the size quota
        #[arg(long)]
        bytes: bool,
        /// Remove the object quota
        #[arg(long)]
        objects: bool,
        /// Restore the default for the number of buckets
        #[arg(long, conflicts_with_all = ["user", "role", "bucket"])]
        max_buckets: bool,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// A user, including the sessions that were created with its keys
    #[arg(long, value_name = "NAME", conflicts_with_all = ["role", "bucket"], required_unless_present_any = ["role", "account", "bucket", "all_accounts"])]
    user: Option<String>,
    /// All sessions of a role; rate limits only
    #[arg(long, value_name = "NAME", conflicts_with = "bucket")]
    role: Option<String>,
    /// An account, by name or id. With --user or --role: the account that they belong to
    #[arg(long, value_name = "NAME", conflicts_with = "bucket")]
    account: Option<String>,
    /// A bucket
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// All accounts without a limit of their own; only for the number of buckets
    #[arg(long, conflicts_with_all = ["user", "role", "account", "bucket"])]
    all_accounts: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// `None` leaves a limit as it is, and `Some(None)` removes it.
type Change = Option<Option<u64>>;

impl Target {
    fn request(&self) -> LimitsRequest {
        let account = self.account.clone();
        match (self.user.clone(), self.role.clone(), self.bucket.clone()) {
            (Some(name), ..) => LimitsRequest { kind: LimitKind::User, name, account },
            (_, Some(name), _) => LimitsRequest { kind: LimitKind::Role, name, account },
            (.., Some(name)) => LimitsRequest { kind: LimitKind::Bucket, name, account },
            _ => LimitsRequest { kind: LimitKind::Account, name: account.unwrap_or_default(), account: None },
        }
    }

    async fn change(&self, rates_and_quotas: [Change; 4], max_buckets: Change) -> anyhow::Result<()> {
        if rates_and_quotas == [None; 4] {
            return bucket_limit(&self.connection, self.account.clone(), max_buckets).await;
        }
        anyhow::ensure!(!self.all_accounts, "--all-accounts needs --max-buckets, and takes no other limit");
        let client = self.connection.client()?;
        let [requests, bandwidth, bytes, objects] = rates_and_quotas;
        let LimitsRequest { kind, name, account } = self.request();
        let request = SetLimitsRequest { kind, name, account, requests, bandwidth, bytes, objects };
        let mut limits = client.call(endpoints::SET_LIMITS, &request).await?;
        if let Some(max) = max_buckets {
            let request = SetBucketLimitRequest { account: self.account.clone(), max };
            let changed = client.call(endpoints::SET_BUCKET_LIMIT, &request).await;
            limits.max_buckets =
                Some(changed.context("the other limits were changed, but not the number of buckets")?.limit);
        }
        self.print(&limits)
    }

    fn print(&self, limits: &Limits) -> anyhow::Result<()> {
        output::print(self.connection.json, limits, render(std::slice::from_ref(limits)))
    }
}

pub async fn run(command: LimitCommand) -> anyhow::Result<()> {
    match command {
        LimitCommand::Set { target, requests, bandwidth, bytes, objects, max_buckets } => {
            target
                .change([requests, bandwidth, bytes, objects].map(|limit| limit.map(Some)), max_buckets.map(Some))
                .await
        }
        LimitCommand::Rm { target, requests, bandwidth, bytes, objects, max_buckets } => {
            let named = [requests, bandwidth, bytes, objects];
            let removes_all = named == [false; 4] && !max_buckets;
            target
                .change(named.map(|is_named| (is_named || removes_all).then_some(None)), max_buckets.then_some(None))
                .await
        }
        LimitCommand::Show(target) if target.all_accounts => bucket_limit(&target.connection, None, None).await,
        LimitCommand::Show(target) => {
            target.print(&target.connection.client()?.call(endpoints::GET_LIMITS, &target.request()).await?)
        }
        LimitCommand::Ls(connection) => {
            let limits = list(&connection).await?;
            output::print(connection.json, &limits, render(&limits))
        }
    }
}

/// Applies the change, if any, and prints the account's bucket limit. Without an account, uses the default limit.
async fn bucket_limit(connection: &ConnectionArgs, account: Option<String>, change: Change) -> anyhow::Result<()> {
    let client = connection.client()?;
    let response = match change {
        Some(max) => client.call(endpoints::SET_BUCKET_LIMIT, &SetBucketLimitRequest { account, max }).await?,
        None => client.call(endpoints::GET_BUCKET_LIMIT, &BucketLimitRequest { account }).await?,
    };
    let limit =
        format!("{}{}", counted(response.limit, "bucket"), if response.inherited { " (the default)" } else { "" });
    let text = match response.account.as_ref().zip(response.buckets) {
        Some((account, buckets)) => format!("{account} may own {limit} and owns {buckets}\n"),
        None => format!("Accounts without their own limit may own {limit}\n"),
    };
    output::print(connection.json, &response, text)
}

async fn list(connection: &ConnectionArgs) -> anyhow::Result<Vec<Limits>> {
    let client = connection.client()?;
    let request = |after| ListLimitsRequest { after };
    let mut limits = client.call_paged(endpoints::LIST_LIMITS, request, |page| (page.limits, page.next)).await?;
    limits.sort_by_key(|it| (it.account.clone(), it.kind as u8, it.name.clone()));
    Ok(limits)
}

fn render(all: &[Limits]) -> String {
    let number = |number: u64| number.to_string();
    let cell = |value: Option<u64>, format: &dyn Fn(u64) -> String| value.map_or_else(|| "-".to_owned(), format);
    let usage = |used, quota: Option<u64>, format: &dyn Fn(u64) -> String| match quota {
        Some(quota) => format!("{} of {}", cell(used, format), format(quota)),
        None => cell(used, format),
    };
    let mut table = Table::new(&[
        "KIND",
        "NAME",
        "ACCOUNT",
        "REQUESTS/S",
        "BANDWIDTH/S",
        "SIZE",
        "OBJECTS",
        "IN HISTORY",
        "BUCKETS",
    ]);
    for limits in all {
        table.row(&[
            &limits.kind.to_string(),
            &limits.name,
            &limits.account,
            &cell(limits.requests, &number),
            &cell(limits.bandwidth, &bytes),
            &usage(limits.used_bytes, limits.bytes, &bytes),
            &usage(limits.used_objects, limits.objects, &number),
            &cell(limits.history_bytes, &bytes),
            &usage(limits.used_buckets, limits.max_buckets, &number),
        ]);
    }
    table.align_right(3..=8).render_or("no limits are set")
}

#[cfg(test)]
mod tests {
    use crate::commands::parse;

    #[test]
    fn set_needs_one_target_and_a_limit() {
        for valid in ["--user a --requests 1", "--account a --bytes 1GiB", "--role a --account b --bandwidth 1MiB"] {
            assert!(parse(&format!("cairn limit set {valid}")).is_ok(), "{valid}");
        }
        for invalid in ["--user a", "--bucket b --max-buckets 1", "--requests 1", "--user a --bucket b --requests 1"] {
            assert!(parse(&format!("cairn limit set {invalid}")).is_err(), "{invalid}");
        }
    }
}
