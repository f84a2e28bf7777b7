//! `cairn sso`: manages identity providers, and logs in with one.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use cairn_admin_api::api::sso::{
    GrantMapping, GrantRule, IdentityProvider, LdapSettings, ListProvidersRequest, OidcSettings, ProviderRequest,
    PutLdapRequest, PutOidcRequest,
};
use cairn_admin_api::client::{self, Trust};
use cairn_admin_api::endpoints;
use clap::{ArgGroup, Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, escape};

const FILE_BYTES_MAX: u64 = 128 * 1024;

#[derive(Debug, Subcommand)]
pub enum SsoCommand {
    /// Accept the tokens of an OpenID Connect provider
    ///
    /// A token can be exchanged for any role whose trust policy accepts it. With --claim, it can also be exchanged for the groups and
    /// policies that the values of that claim map to. The server first fetches the provider's keys.
    #[command(
        after_help = "Examples:\n  cairn sso add-oidc https://token.actions.githubusercontent.com --client-id cairn\n  cairn sso add-oidc https://id.example.org --client-id cairn --claim groups --group engineering=developers\n  cairn sso add-oidc https://kubernetes.default.svc.cluster.local --client-id cairn --keys jwks.json"
    )]
    AddOidc(Box<OidcArgs>),
    /// Accept the passwords of an LDAP directory
    ///
    /// The bind password is read from --bind-password-file or CAIRN_LDAP_BIND_PASSWORD. A cluster has one directory, named `ldap`.
    /// The server first connects to it, and checks the bind password and the search bases.
    #[command(
        after_help = "Example:\n  cairn sso add-ldap ldaps://ldap.example.org --bind-dn cn=cairn,dc=example,dc=org --user-base ou=people,dc=example,dc=org --group-base ou=groups,dc=example,dc=org --group engineering=developers"
    )]
    AddLdap(Box<LdapArgs>),
    /// List the identity providers
    #[command(after_help = "Example:\n  cairn sso ls")]
    Ls(ConnectionArgs),
    /// Show the settings of a provider, without its secret
    #[command(after_help = "Example:\n  cairn sso show id.example.org")]
    Show(ProviderArgs),
    /// Remove a provider, which ends all of its sessions
    #[command(after_help = "Example:\n  cairn sso rm id.example.org")]
    Rm(ProviderArgs),
    /// End all sessions of a provider; its users can log in again
    #[command(after_help = "Example:\n  cairn sso revoke ldap")]
    Revoke(ProviderArgs),
    /// Exchange an LDAP password or an OpenID Connect token for temporary credentials
    ///
    /// Needs no access key. The password is read from --password-file or CAIRN_LDAP_PASSWORD. Prints shell commands, or with --json,
    /// the format that the `credential_process` setting of AWS clients expects.
    #[command(
        after_help = "Examples:\n  eval \"$(cairn sso login --endpoint https://s3.example.org --user alice)\"\n  cairn sso login --endpoint https://s3.example.org --token-file token --role arn:aws:iam::000000000000:role/ci --json"
    )]
    Login(LoginArgs),
}

#[derive(Debug, Args)]
pub struct ProviderArgs {
    /// The issuer, with or without its scheme, or `ldap`
    name: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct OidcArgs {
    /// The issuer URL, exactly as it appears in the tokens
    issuer: String,
    /// An accepted audience; may be repeated
    #[arg(long = "client-id", value_name = "ID", required = true)]
    client_ids: Vec<String>,
    /// File with the secret of the first client id, for logins to the console [default: a public client]
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// File with a bearer token that the issuer requires for reading its keys
    #[arg(long, value_name = "FILE")]
    bearer_token_file: Option<PathBuf>,
    /// File with a JSON Web Key Set to use instead of contacting the issuer
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// The claim that lists a user's groups [default: tokens can only be exchanged for roles]
    #[arg(long, value_name = "NAME")]
    claim: Option<String>,
    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Args)]
pub struct LdapArgs {
    /// The server, such as ldaps://ldap.example.org
    url: String,
    /// Upgrade an ldap:// connection to TLS
    #[arg(long)]
    start_tls: bool,
    /// Allow ldap:// without TLS to another machine, which exposes passwords to the network
    #[arg(long)]
    allow_plaintext: bool,
    /// The entry that searches for users and groups
    #[arg(long, value_name = "DN")]
    bind_dn: String,
    /// File with the password of --bind-dn
    #[arg(long, value_name = "FILE")]
    bind_password_file: Option<PathBuf>,
    /// Where to search for users
    #[arg(long, value_name = "DN")]
    user_base: String,
    /// Finds the entry of a user
    #[arg(long, value_name = "FILTER", default_value = "(uid={username})")]
    user_filter: String,
    /// The attribute that names a user's sessions
    #[arg(long, value_name = "NAME", default_value = "uid")]
    username_attribute: String,
    /// Where to search for groups [default: use the memberOf attribute, and map groups by their full DN]
    #[arg(long, value_name = "DN")]
    group_base: Option<String>,
    /// Finds the groups of a user, by the user's DN or name
    #[arg(long, value_name = "FILTER", default_value = "(member={dn})")]
    group_filter: String,
    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Args)]
struct SharedArgs {
    /// Give the members of the provider's group VALUE the permissions of a Cairn group; may be repeated
    #[arg(long = "group", value_name = "VALUE=GROUP", value_parser = parse_rule)]
    groups: Vec<GrantRule>,
    /// Give the members of the provider's group VALUE a managed or built-in policy; may be repeated
    #[arg(long = "policy", value_name = "VALUE=POLICY", value_parser = parse_rule)]
    policies: Vec<GrantRule>,
    /// Map every other group to the Cairn group or policy of the same name, including AdministratorAccess
    #[arg(long)]
    by_name: bool,
    /// CA certificates (PEM) for verifying the provider [default: the system's roots]
    #[arg(long, value_name = "FILE")]
    provider_ca: Option<PathBuf>,
    /// Replace all settings of the provider if it exists; its sessions remain valid
    #[arg(long)]
    replace: bool,
    /// Save it without connecting to it, for example if it is not running yet
    #[arg(long)]
    skip_test: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("identity").required(true).args(["user", "token_file"])))]
pub struct LoginArgs {
    /// Server URL
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL")]
    endpoint: String,
    /// LDAP user name
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with the LDAP password
    #[arg(long, value_name = "FILE", conflicts_with = "token_file")]
    password_file: Option<PathBuf>,
    /// File with an OpenID Connect token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The role to assume with the token [default: the groups and policies that its claims map to]
    #[arg(long, value_name = "ARN", conflicts_with = "user")]
    role: Option<String>,
    /// Lifetime of the credentials, from 900 to 43200 [default: 3600]
    #[arg(long, value_name = "SECONDS")]
    duration_seconds: Option<u32>,
    /// CA certificates (PEM) for verifying the server [default: the system's roots]
    #[arg(long, value_name = "FILE", env = "CAIRN_CA")]
    ca: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(command: SsoCommand) -> anyhow::Result<()> {
    match command {
        SsoCommand::AddOidc(args) => add_oidc(*args).await,
        SsoCommand::AddLdap(args) => add_ldap(*args).await,
        SsoCommand::Ls(connection) => list(&connection).await,
        SsoCommand::Show(args) => {
            let provider = args.connection.client()?.call(endpoints::GET_PROVIDER, &args.request()).await?;
            output::print(args.connection.json, &provider, render(&provider))
        }
        SsoCommand::Rm(args) => {
            let request = args.request();
            args.connection.client()?.call(endpoints::REMOVE_PROVIDER, &request).await?;
            let text = format!("removed the provider {}, and ended its sessions\n", request.name);
            output::print(args.connection.json, &request, text)
        }
        SsoCommand::Revoke(args) => {
            let request = args.request();
            args.connection.client()?.call(endpoints::REVOKE_PROVIDER_SESSIONS, &request).await?;
            output::print(args.connection.json, &request, format!("ended the sessions of {}\n", request.name))
        }
        SsoCommand::Login(args) => login(args).await,
    }
}

impl ProviderArgs {
    fn request(&self) -> ProviderRequest {
        ProviderRequest { name: self.name.trim_start_matches("https://").trim_start_matches("http://").to_owned() }
    }
}

async fn add_oidc(args: OidcArgs) -> anyhow::Result<()> {
    let SharedArgs { groups, policies, by_name, provider_ca, replace, skip_test, connection } = args.shared;
    let settings = OidcSettings {
        issuer: args.issuer,
        client_ids: args.client_ids,
        ca_pem: provider_ca.as_deref().map(read).transpose()?,
        key_set: args.keys.as_deref().map(read).transpose()?,
        claim: args.claim,
        mapping: GrantMapping { groups, policies, by_name },
    };
    let bearer_token = args.bearer_token_file.as_deref().map(read).transpose()?;
    let client_secret = args.client_secret_file.as_deref().map(read).transpose()?;
    let request = PutOidcRequest { settings, bearer_token, client_secret, replace, skip_test };
    let provider = connection.client()?.call(endpoints::PUT_OIDC_PROVIDER, &request).await?;
    output::print(connection.json, &provider, render(&provider))
}

async fn add_ldap(args: LdapArgs) -> anyhow::Result<()> {
    let SharedArgs { groups, policies, by_name, provider_ca, replace, skip_test, connection } = args.shared;
    let settings = LdapSettings {
        url: args.url,
        start_tls: args.start_tls,
        allow_plaintext: args.allow_plaintext,
        ca_pem: provider_ca.as_deref().map(read).transpose()?,
        bind_dn: args.bind_dn,
        user_base: args.user_base,
        user_filter: args.user_filter,
        username_attribute: args.username_attribute,
        group_base: args.group_base,
        group_filter: args.group_filter,
        mapping: GrantMapping { groups, policies, by_name },
    };
    let bind_password = password(args.bind_password_file, "--bind-password-file", "CAIRN_LDAP_BIND_PASSWORD")?;
    let request = PutLdapRequest { settings, bind_password, replace, skip_test };
    let provider = connection.client()?.call(endpoints::PUT_LDAP_PROVIDER, &request).await?;
    output::print(connection.json, &provider, render(&provider))
}

async fn list(connection: &ConnectionArgs) -> anyhow::Result<()> {
    let (client, request) = (connection.client()?, |after| ListProvidersRequest { after });
    let providers = client.call_paged(endpoints::LIST_PROVIDERS, request, |page| (page.providers, page.next)).await?;
    let mut table = Table::new(&["NAME", "URL"]);
    for provider in &providers {
        table.row(&[&provider.name, &provider.url]);
    }
    output::print(connection.json, &providers, table.render())
}

async fn login(args: LoginArgs) -> anyhow::Result<()> {
    let mut parameters = Vec::from_iter(args.duration_seconds.map(|seconds| ("DurationSeconds", seconds.to_string())));
    if let Some(user) = args.user {
        let password = password(args.password_file, "--password-file", "CAIRN_LDAP_PASSWORD")?;
        let action = "AssumeRoleWithLDAPIdentity".to_owned();
        parameters.extend([("Action", action), ("LDAPUsername", user), ("LDAPPassword", password)]);
    }
    if let Some(file) = &args.token_file {
        parameters.extend([("Action", "AssumeRoleWithWebIdentity".to_owned()), ("WebIdentityToken", read(file)?)]);
    }
    if let Some(role) = args.role {
        parameters.extend([("RoleArn", role), ("RoleSessionName", "cairn-sso-login".to_owned())]);
    }
    let trust = args.ca.map_or(Trust::System, Trust::Authorities);
    let credentials = client::login(&args.endpoint, &trust, &parameters).await?;
    let variables = [
        ("AWS_ACCESS_KEY_ID", &credentials.access_key_id),
        ("AWS_SECRET_ACCESS_KEY", &credentials.secret_access_key),
        ("AWS_SESSION_TOKEN", &credentials.session_token),
        ("AWS_CREDENTIAL_EXPIRATION", &credentials.expiration),
    ];
    let exports = variables.iter().map(|(name, value)| format!("export {name}='{value}'\n")).collect();
    output::print(args.json, &credentials, exports)
}

/// Parses `VALUE=NAME`. It splits at the last `=`, because VALUE may be an LDAP DN such as `cn=admins,dc=example`.
fn parse_rule(text: &str) -> Result<GrantRule, &'static str> {
    let parts = text.rsplit_once('=').filter(|(value, name)| !value.is_empty() && !name.is_empty());
    let (value, name) = parts.ok_or("expected VALUE=NAME, such as engineering=developers")?;
    Ok(GrantRule { value: value.to_owned(), name: name.to_owned() })
}

/// The content of a file without its final newline.
fn read(path: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    let result = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
    let length = result.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(length as u64 <= FILE_BYTES_MAX, "{} is larger than {FILE_BYTES_MAX} bytes", path.display());
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads a password from `file` or the environment. It is never an argument, because other users can see command lines.
fn password(file: Option<PathBuf>, option: &str, variable: &str) -> anyhow::Result<String> {
    match file {
        Some(path) => read(&path),
        None => std::env::var(variable).ok().with_context(|| format!("no password: pass {option}, or set {variable}")),
    }
}

fn render(provider: &IdentityProvider) -> String {
    let mut text = Text::default();
    let mut field = |label: &str, value: &str| text.field(label, escape(value));
    let roots = |ca_pem: &Option<String>| if ca_pem.is_some() { "a custom CA" } else { "the system's roots" };
    field("name", &provider.name);
    if let Some(oidc) = &provider.oidc {
        field("arn", &provider.arn);
        field("issuer", &oidc.issuer);
        field("audiences", &oidc.client_ids.join(", "));
        let token = if provider.has_secret { " and a bearer token" } else { "" };
        let fetched = format!("fetched from the issuer, with {}{token}", roots(&oidc.ca_pem));
        field("keys", if oidc.key_set.is_some() { "a stored key set" } else { &fetched });
        field("claim", oidc.claim.as_deref().unwrap_or("none; tokens can only be exchanged for roles"));
    }
    if let Some(ldap) = &provider.ldap {
        field("url", &ldap.url);
        field("tls", if ldap.start_tls || ldap.url.starts_with("ldaps:") { roots(&ldap.ca_pem) } else { "none" });
        field("bind", &ldap.bind_dn);
        field("users", &format!("{} in {}, named by {}", ldap.user_filter, ldap.user_base, ldap.username_attribute));
        let search = ldap.group_base.as_ref().map(|base| format!("{} in {base}", ldap.group_filter));
        field("groups", search.as_deref().unwrap_or("memberOf"));
    }
    for mapping in provider.oidc.iter().map(|it| &it.mapping).chain(provider.ldap.iter().map(|it| &it.mapping)) {
        for (kind, rules) in [("group", &mapping.groups), ("policy", &mapping.policies)] {
            rules.iter().for_each(|rule| field("maps", &format!("{} to {kind} {}", rule.value, rule.name)));
        }
        if mapping.by_name {
            field("maps", "any other value to the group or policy of the same name");
        }
    }
    text.into()
}
