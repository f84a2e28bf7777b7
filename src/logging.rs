//! Logging to standard error, as text or as JSON Lines.
//!
//! An event logged during a request carries the request's `x-amz-request-id`. The id is looked up when the event is
//! formatted; a span would add a cost to every request, although few log anything.

use std::fmt;
use std::io::IsTerminal;

use anyhow::Context as _;
use cairn_gateway::request_id;
use cairn_node::config::node::{LogConfig, LogFormat};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Three dependencies are silenced. s3s logs every rejected request as an error, and the gateway logs those itself. openraft
/// warns about every call to an unreachable node, and the metadata crate logs the important events. chitchat reports process exit
/// as a socket error. The warnings of rustls are dropped, because any client can cause them before it is authenticated.
const DEFAULT_FILTER: &str = "warn,s3s=off,openraft=off,chitchat=off,rustls=error";

/// Wraps a formatter and appends the current request id. It also keeps the event for `cairn report`.
struct WithRequestId<F> {
    format: F,
    json: bool,
}

impl<S, N, F> FormatEvent<S, N> for WithRequestId<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        cairn_node::report::record(event);
        let Some(id) = request_id::current() else { return self.format.format_event(context, writer, event) };
        let mut line = String::new();
        self.format.format_event(context, Writer::new(&mut line), event)?;
        let line = line.trim_end();
        match line.strip_suffix('}').filter(|_| self.json) {
            Some(prefix) => writeln!(writer, "{prefix},\"request\":\"{id}\"}}"),
            None => writeln!(writer, "{line} request={id}"),
        }
    }
}

pub fn init(config: &LogConfig) -> anyhow::Result<()> {
    let filter: Targets = config.filter.as_deref().unwrap_or(DEFAULT_FILTER).parse().context("invalid log filter")?;
    // Drop the debug events of s3s: they have whole requests and responses, including secret keys and SSE-C keys.
    let no_secrets = filter_fn(|it| *it.level() <= Level::INFO || !it.target().starts_with("s3s"));
    // Turn off the subscriber's reports of its own errors, because it panics if it writes one to a closed standard error.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    let builder = builder.with_max_level(LevelFilter::TRACE).with_writer(std::io::stderr);
    let builder = builder.with_ansi(std::io::stderr().is_terminal());
    if config.format == LogFormat::Json {
        builder
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .map_event_format(|format| WithRequestId { format, json: true })
            .finish()
            .with(filter)
            .with(no_secrets)
            .init();
    } else {
        let subscriber = builder.map_event_format(|format| WithRequestId { format, json: false }).finish();
        subscriber.with(filter).with(no_secrets).init();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use cairn_core::NodeId;
    use cairn_core::entropy::SeededEntropy;
    use cairn_core::request::RequestScope;
    use cairn_gateway::request_id::RequestIds;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn tls_clients_cannot_cause_warnings() {
        let filter: Targets = DEFAULT_FILTER.parse().unwrap();
        assert!(!filter.would_enable("rustls::msgs::handshake", &Level::WARN));
        assert!(filter.would_enable("cairn_gateway", &Level::WARN));
    }

    #[tokio::test]
    async fn only_events_inside_a_request_carry_its_id() {
        let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
        for json in [false, true] {
            let lines = Lines::default();
            let to = lines.clone();
            let plain = tracing_subscriber::fmt().with_writer(move || to.clone()).with_ansi(false);
            let logged = || tracing::warn!(drive = 7, "it fails");
            let both = async {
                logged();
                RequestScope { id: Some(id), ..RequestScope::default() }.run(async { logged() }).await;
            };
            let _guard = if json {
                let format = plain.json().flatten_event(true);
                tracing::subscriber::set_default(
                    format.map_event_format(|format| WithRequestId { format, json }).finish(),
                )
            } else {
                tracing::subscriber::set_default(
                    plain.map_event_format(|format| WithRequestId { format, json }).finish(),
                )
            };
            both.await;
            let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
            let [other, in_request] = text.lines().collect::<Vec<_>>().try_into().unwrap();
            assert!(!other.contains(&id.to_string()), "{other}");
            if json {
                let in_request: serde_json::Value = serde_json::from_str(in_request).unwrap();
                assert_eq!((&in_request["request"], &in_request["drive"]), (&id.to_string().into(), &7.into()));
            } else {
                assert!(in_request.ends_with(&format!("it fails drive=7 request={id}")), "{in_request}");
            }
        }
    }
}
