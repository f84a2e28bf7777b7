//! Builds a configuration from flags, the environment and a file, in that order of precedence.
//!
//! Every source yields TOML values by the keys of the settings table. They are merged, and deserialized once.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use toml::{Table, Value};

use crate::config::node::{IMAGE_STATE_DIR, NodeConfig};
use crate::config::ranges;
use crate::config::secret::Secret;
use crate::config::settings::{self, HTTP2, Kind, SECTIONS, Setting};
use crate::request_log::access_log::STDOUT;

const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A setting is unknown or invalid, or the file cannot be read. The message names the flag, variable or key.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

/// Selects the settings that a command accepts.
pub trait Scope {
    fn includes(key: &str) -> bool;
}

#[derive(Debug)]
pub struct AllSettings;

impl Scope for AllSettings {
    fn includes(_: &str) -> bool {
        true
    }
}

/// A value, and the name under which the user gave it.
#[derive(Clone)]
struct Given {
    origin: String,
    value: Value,
}

type Values = BTreeMap<String, Given>;

/// The settings from the command line and the environment.
pub struct Settings<S: Scope = AllSettings> {
    file: Option<PathBuf>,
    values: Values,
    scope: PhantomData<S>,
}

impl<S: Scope> std::fmt::Debug for Settings<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

impl Settings {
    /// The settings that `cairn server` without arguments would use.
    pub fn from_environment() -> Self {
        let matches = Self::augment_args(Command::new("cairn")).try_get_matches_from(["cairn"]);
        Self::from_arg_matches(&matches.unwrap_or_default()).expect("any matches are accepted")
    }

    /// Only the settings in a file.
    pub fn from_file(path: &Path) -> Self {
        Self { file: Some(path.to_owned()), values: Values::new(), scope: PhantomData }
    }
}

impl<S: Scope> Settings<S> {
    /// Drops the settings that come from the environment, except `log.*`. Returns the variable names of the dropped settings.
    pub fn ignore_environment(&mut self) -> Vec<String> {
        let is_ignored = |key: &String, given: &mut Given| {
            !key.starts_with("log.") && settings::find(key).is_some_and(|setting| setting.variable() == given.origin)
        };
        self.values.extract_if(.., is_ignored).map(|(_, given)| given.origin).collect()
    }

    /// Whether the per-user state directory may be used: there is no `--state`, no `--peers` and no configuration file.
    pub fn allows_user_state(&self) -> bool {
        self.file.is_none() && !self.values.contains_key("state") && !self.values.contains_key("peers")
    }

    /// Whether the user chose a state directory. The container image's default does not count, because in a takeover that
    /// directory would either appear as one of MinIO's buckets or not be on a volume.
    pub fn names_state(&self) -> bool {
        let is_from_image =
            |given: &Given| given.origin == "CAIRN_STATE" && given.value.as_str() == Some(IMAGE_STATE_DIR);
        self.values.get("state").map_or(self.file.is_some(), |given| !is_from_image(given))
    }

    pub fn resolve(&self) -> Result<NodeConfig, ConfigError> {
        let mut values = self.file.as_deref().map(read_file).transpose()?.unwrap_or_default();
        // `KEY` and `KEY_file` are one setting, so a flag or variable for either overrides both in the configuration file.
        for key in self.values.keys() {
            let other = key.strip_suffix("_file").map_or_else(|| format!("{key}_file"), str::to_owned);
            values.remove(&other);
        }
        check_drive_arguments(&self.values)?;
        for (key, given) in &self.values {
            values.insert(key.clone(), normalize(key, given.clone(), Path::new(""))?);
        }
        // Release 0.2.0 wrote `http2 = false` into each configuration file that it generated, so that value is accepted.
        if let Some(given) = values.remove(HTTP2.key).filter(|given| given.value.as_bool() != Some(false)) {
            return Err(ConfigError(format!("{}: {}", given.origin, HTTP2.help)));
        }
        let paths = settings::all().filter(|setting| matches!(setting.kind, Kind::Path | Kind::SecretFile));
        let paths = paths.filter_map(|setting| values.get(setting.key)?.value.as_str().filter(|it| *it != STDOUT));
        let named_files = paths.map(PathBuf::from).chain(self.file.clone()).collect();
        read_secret_files(&mut values)?;
        let mut root = Table::new();
        for (key, Given { value, .. }) in values.clone() {
            match key.split_once('.') {
                None => root.insert(key, value),
                Some((table, name)) => {
                    let table = root.entry(table).or_insert_with(|| Table::new().into());
                    table.as_table_mut().expect("no setting has the name of a table").insert(name.to_owned(), value)
                }
            };
        }
        let config: NodeConfig = root.try_into().map_err(|error| describe(&error, &values))?;
        config.validate().map_err(|(key, reason)| invalid(key, reason, &values))?;
        Ok(if config.import.dirs.is_empty() { config } else { NodeConfig { named_files, ..config } })
    }
}

/// Refuses drive arguments that look like mistakes, such as a URL or a boolean. They would otherwise be created and formatted.
fn check_drive_arguments(values: &Values) -> Result<(), ConfigError> {
    let texts =
        |key: &str| values.get(key).and_then(|it| it.value.as_array()).into_iter().flatten().filter_map(Value::as_str);
    let host_pattern = |text: &str| text.split(':').next().unwrap_or(text).replace(|c: char| c.is_ascii_digit(), "");
    for drive in texts("drives") {
        let reason = if drive.starts_with("//") || drive == "http" || drive == "https" {
            "a URL is not a drive: list this machine's directories, and name the nodes with --peers".to_owned()
        } else if drive == "true" || drive == "false" {
            format!("{drive} is not a drive: join a boolean to its flag, as in --auto-heal={drive}")
        } else if drive.contains(" /") {
            format!("{drive:?} is one directory: separate several with commas")
        } else if texts("peers").any(|peer| host_pattern(peer) == host_pattern(drive)) {
            format!(
                "{drive} looks like a peer: separate peers with commas, and put a range in quotes, as in --peers 'cairn-{{1..3}}'"
            )
        } else {
            continue;
        };
        return Err(invalid("drives", reason, values));
    }
    Ok(())
}

fn argument(setting: &Setting) -> Arg {
    let arg = Arg::new(setting.key).value_name(setting.value_name).help(setting.help).hide_env_values(true);
    // Leak the name, because clap takes only static names. A process builds the command only once or twice.
    let arg = arg.env(&*setting.variable().leak());
    // The names that MinIO has for these flags.
    let arg = match setting.key {
        "listen" => arg.alias("address"),
        "console.listen" => arg.alias("console-address"),
        _ => arg,
    };
    match setting.kind {
        Kind::Drives => arg.action(ArgAction::Append).value_delimiter(':'),
        Kind::List | Kind::Paths => arg.long(setting.flag).action(ArgAction::Append).value_delimiter(','),
        Kind::Boolean => arg.long(setting.flag).num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => arg.long(setting.flag),
    }
}

impl<S: Scope> Args for Settings<S> {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config").long("config").value_name("FILE").env("CAIRN_CONFIG");
        let file = file.help("Configuration file (TOML). Flags override the environment, which overrides the file");
        let settings = SECTIONS.iter().flat_map(|(heading, settings)| settings.iter().map(move |it| (*heading, it)));
        let included = settings.filter(|(_, setting)| S::includes(setting.key));
        command
            .args(S::includes("config").then_some(file))
            .args(included.map(|(heading, setting)| argument(setting).help_heading(heading)))
            .args(S::includes(HTTP2.key).then(|| argument(&HTTP2).hide(true)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: Scope> FromArgMatches for Settings<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // An empty value counts as unset, because templates for containers often cannot omit a variable.
        let texts = |id: &str| -> Vec<String> {
            let found = S::includes(id).then(|| matches.try_get_many::<String>(id).ok().flatten()).flatten();
            found.into_iter().flatten().filter(|text| !text.trim().is_empty()).cloned().collect()
        };
        let mut values = Values::new();
        for setting in settings::all() {
            let texts = texts(setting.key);
            if texts.is_empty()
                && setting.key == "peers"
                && S::includes("peers")
                && matches.value_source("peers") == Some(ValueSource::CommandLine)
            {
                return Err(clap::Error::raw(
                    ErrorKind::InvalidValue,
                    "--peers is empty; omit it for a standalone server\n",
                ));
            }
            let Some(text) = texts.first().cloned() else { continue };
            let origin = match (matches.value_source(setting.key), setting.kind) {
                (Some(ValueSource::EnvVariable), _) => setting.variable(),
                (_, Kind::Drives) => setting.key.to_owned(),
                _ => format!("--{}", setting.flag),
            };
            // A number or boolean that does not parse is kept as a string, so that deserialization reports the error.
            let value = match setting.kind {
                Kind::List | Kind::Paths => texts.into(),
                Kind::Drives => {
                    texts.iter().flat_map(|text| text.split(',')).filter(|it| !it.is_empty()).collect::<Vec<_>>().into()
                }
                Kind::Number => text.parse().map_or(Value::String(text), Value::Integer),
                Kind::Boolean => text.parse().map_or(Value::String(text), Value::Boolean),
                _ => text.into(),
            };
            values.insert(setting.key.to_owned(), Given { origin, value });
        }
        Ok(Self { file: texts("config").pop().map(PathBuf::from), values, scope: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

fn read_file(path: &Path) -> Result<Values, ConfigError> {
    let failed = |reason: &dyn std::fmt::Display| ConfigError(format!("{}: {reason}", path.display()));
    let mut text = String::new();
    let file = std::fs::File::open(path).map_err(|error| failed(&error))?;
    std::io::Read::read_to_string(&mut std::io::Read::take(file, FILE_BYTES_MAX), &mut text)
        .map_err(|error| failed(&error))?;
    if text.len() as u64 == FILE_BYTES_MAX {
        return Err(failed(&"the file is too large"));
    }
    // The parser's own message would quote the line, which may hold a secret.
    let root: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        failed(&format_args!("line {}: {}", 1 + before.filter(|byte| *byte == b'\n').count(), error.message()))
    })?;
    let entries = root.into_iter().flat_map(|(key, value)| match value {
        Value::Table(table) => table.into_iter().map(|(name, value)| (format!("{key}.{name}"), value)).collect(),
        value => vec![(key, value)],
    });
    let given = |(key, value): (String, Value)| {
        let given = Given { origin: format!("{}: {key}", path.display()), value };
        normalize(&key, given, path.parent().unwrap_or(path)).map(|given| (key, given))
    };
    entries.map(given).collect()
}

/// Expands ranges, and makes paths absolute, taking them as relative to `dir`.
fn normalize(key: &str, Given { origin, value }: Given, dir: &Path) -> Result<Given, ConfigError> {
    let failed = |reason: &dyn std::fmt::Display| ConfigError(format!("{origin}: {reason}"));
    let setting = settings::find(key).ok_or_else(|| {
        match settings::all().find(|setting| setting.flag == key.replace(['_', '.'], "-")) {
            Some(meant) => failed(&format_args!("unknown setting; the key of --{} is {}", meant.flag, meant.key)),
            None => failed(&"unknown setting; see docs/reference/configuration.md"),
        }
    })?;
    let absolute = |text: String| match std::path::absolute(dir.join(text)) {
        Ok(path) => Ok(Value::from(&*path.to_string_lossy())),
        Err(error) => Err(failed(&error)),
    };
    let value = match (setting.kind, value) {
        (Kind::Path | Kind::SecretFile, Value::String(text)) if text != STDOUT => absolute(text)?,
        (Kind::List | Kind::Drives | Kind::Paths, Value::Array(items)) => {
            let mut expanded = Vec::new();
            for item in &items {
                let text = item.as_str().ok_or_else(|| failed(&"expected a list of strings"))?;
                for text in ranges::expand(text).map_err(|reason| failed(&reason))? {
                    expanded.push(if setting.kind == Kind::List { text.trim().into() } else { absolute(text)? });
                }
            }
            expanded.into()
        }
        (_, value) => value,
    };
    Ok(Given { origin, value })
}

fn read_secret_files(values: &mut Values) -> Result<(), ConfigError> {
    for setting in settings::all().filter(|setting| setting.kind == Kind::SecretFile) {
        let Some(Given { origin, value }) = values.remove(setting.key) else { continue };
        let path = value.as_str().ok_or_else(|| ConfigError(format!("{origin}: expected a path")))?;
        let secret =
            Secret::read(Path::new(path)).map_err(|error| ConfigError(format!("{origin}: {path}: {error}")))?;
        let given = Given { origin: origin.clone(), value: secret.expose().into() };
        if let Some(other) = values.insert(setting.key.trim_end_matches("_file").to_owned(), given) {
            return Err(ConfigError(format!("{} and {origin} are both set: use one of them", other.origin)));
        }
    }
    Ok(())
}

fn invalid(key: &str, reason: impl std::fmt::Display, values: &Values) -> ConfigError {
    let name = match (values.get(key), settings::find(key)) {
        (Some(given), _) => given.origin.clone(),
        (None, Some(setting)) => format!("--{} ({key})", setting.flag),
        (None, None) => key.to_owned(),
    };
    ConfigError(format!("{name}: {reason}"))
}

/// Rewrites a deserialization error, which ends with the key, to begin with the name that the user gave.
fn describe(error: &toml::de::Error, values: &Values) -> ConfigError {
    let (text, message) = (error.to_string(), error.message());
    let key = text.rsplit_once("in `").map_or("settings", |(_, key)| key.trim_end().trim_end_matches('`'));
    match message.strip_prefix("missing field `") {
        Some(field) => {
            let missing = format!("{key}.{}", field.trim_end_matches('`'));
            invalid(&missing, format_args!("required, because other `{key}` settings are given"), values)
        }
        None => invalid(key, message, values),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(dir: &Path, file: &str, flags: &str) -> Result<NodeConfig, String> {
        let path = dir.join("cairn.toml");
        std::fs::write(&path, file).unwrap();
        let line = ["cairn", "--config", path.to_str().unwrap()].into_iter().chain(flags.split_whitespace());
        let matches = <Settings>::augment_args(Command::new("cairn")).try_get_matches_from(line).unwrap();
        <Settings>::from_arg_matches(&matches).unwrap().resolve().map_err(|error| error.to_string())
    }

    #[test]
    fn flags_override_the_file_key_by_key() {
        let dir = tempfile::tempdir().unwrap();
        let file = "drives = ['a{1..2}', '/b']\nlisten = ':80'\nsignature_v2 = false\n[log_retention]\ndays = 30\n";
        let config = resolve(dir.path(), file, "").unwrap();
        assert_eq!(config.drives, [dir.path().join("a1"), dir.path().join("a2"), "/b".into()]);
        assert_eq!((config.s3_address().port(), config.signature_v2), (80, false));
        let config = resolve(dir.path(), file, "/c:/d --signature-v2 --log-retention-mib 64 --zone=").unwrap();
        assert_eq!((&config.drives[..], config.signature_v2), (&["/c".into(), "/d".into()][..], true));
        assert_eq!((config.log_retention.days, config.log_retention.mib), (Some(30), Some(64)));
        assert_eq!(resolve(dir.path(), &config.to_toml().unwrap(), "").unwrap(), config);
    }

    #[test]
    fn file_that_turns_http2_off_is_still_accepted() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(resolve(dir.path(), "http2 = false", "a").unwrap(), resolve(dir.path(), "", "a").unwrap());
    }

    #[test]
    fn secret_comes_from_one_source() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["a", "b"].map(|letter| letter.repeat(32));
        std::fs::write(dir.path().join("secret"), format!("{first}\n")).unwrap();
        let file = "cluster_secret_file = 'secret'\n";
        let secret = |file: &str, flags: &str| {
            let config = resolve(dir.path(), file, flags)?;
            assert!(!format!("{config:?}{}", config.to_toml().unwrap()).contains(&first));
            Ok::<_, String>(config.cluster_secret.unwrap().expose().to_owned())
        };
        assert_eq!(secret(file, ""), Ok(first.clone()));
        assert_eq!(secret(file, &format!("--cluster-secret {second}")), Ok(second.clone()));
        assert!(secret(&format!("{file}cluster_secret = '{second}'"), "").unwrap_err().contains("both set"));
    }

    #[test]
    fn error_is_one_line_that_names_the_source_and_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        for (file, flags, expected) in [
            ("drivs = []", "", "cairn.toml: drivs: unknown setting"),
            ("zone = 7", "", "cairn.toml: zone: invalid type"),
            ("roles = ['king']", "", "roles: unknown variant `king`"),
            ("[timeouts]\ngrace_seconds = 0", "", "timeouts.grace_seconds: must be at least 1"),
            ("\ncluster_secret = hush", "", "cairn.toml: line 2: "),
            ("", "--cluster-secret hush", "--cluster-secret: must have at least 32"),
            ("", "--cluster-secret-file /nonexistent", "--cluster-secret-file: /nonexistent: "),
            ("", "--grace-seconds soon", "--grace-seconds: invalid type"),
            ("", "--trusted-proxies 10.0.0.0/8,proxy", "--trusted-proxies: \"proxy\" is not an IP address"),
            ("", "--memory 511MiB", "--memory: expected a size of at least 512MiB"),
            ("memory = 'plenty'", "", "cairn.toml: memory: expected a size"),
            ("", "--tls-cert a", "--tls-key (tls.key): required"),
            ("", "--peers a{2..1}", "--peers: \"a{2..1}\" has an invalid range"),
            ("", "--peers a:1,a:1", "--peers: an address is listed twice"),
            ("tls_cert = 'x'", "", "the key of --tls-cert is tls.certificate"),
            ("", "--peers n1:7000 n2:7000 /disk", "drives: n2 looks like a peer"),
            ("", "http://n{1...4}/disk", "drives: a URL is not a drive"),
            ("", "a --auto-heal false", "drives: false is not a drive"),
            ("", "a,a", "drives: a directory is listed twice"),
            ("", "a --metadata-drives b,a", "--metadata-drives: a directory is listed twice, or also as a data drive"),
            ("", "--metadata-drives b --roles storage", "--metadata-drives: only a node with both chunks and metadata"),
        ] {
            let error = resolve(dir.path(), file, flags).unwrap_err();
            assert!(error.contains(expected) && !error.contains(['\n']) && !error.contains("hush"), "{error}");
        }
    }

    /// `NodeConfig` rejects unknown keys, so this test finds a row of the settings table that has no field.
    #[test]
    fn every_setting_has_a_field() {
        let dir = tempfile::tempdir().unwrap();
        for setting in settings::all().filter(|setting| setting.kind != Kind::SecretFile) {
            let error = resolve(dir.path(), &format!("{} = 1.5", setting.key), "").unwrap_err();
            assert!(error.contains(setting.key) && !error.contains("unknown field"), "{error}");
        }
    }
}
