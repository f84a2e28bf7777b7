//! What is logged to standard error: warnings, or what `CAIRN_LOG` asks for; with `CAIRN_LOG_FORMAT=json` each line is a
//! document. What belongs to a request has its id, which the client was told as `x-amz-request-id`.
//!
//! The id is looked up when a line is written. A span would carry it as well, and cost every request for the few that have
//! something to say.

use std::fmt;
use std::io::IsTerminal;

use cairn_gateway::request_id;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// s3s calls every refused request an error of its own; the gateway has its own line for them. openraft warns of each call to
/// a node that is away, several times a second; what matters of it comes as an error of the metadata node. chitchat takes the end of a process for a broken socket.
const WANTED: &str = "warn,s3s=off,openraft=off,chitchat=off";

/// Lines of a format, with the request's id behind what they say.
struct Named<F> {
    format: F,
    json: bool,
}

impl<S, N, F> FormatEvent<S, N> for Named<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let Some(id) = request_id::answered() else { return self.format.format_event(context, to, event) };
        let mut line = String::new();
        self.format.format_event(context, Writer::new(&mut line), event)?;
        let line = line.trim_end();
        match line.strip_suffix('}').filter(|_| self.json) {
            Some(begun) => writeln!(to, "{begun},\"request\":\"{id}\"}}"),
            None => writeln!(to, "{line} request={id}"),
        }
    }
}

/// Starts it, for the whole process.
pub fn start() {
    let filter = EnvFilter::try_from_env("CAIRN_LOG").unwrap_or_else(|_| EnvFilter::new(WANTED));
    // It would complain to standard error that standard error is gone, and panic.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    let quiet = quiet.with_env_filter(filter).with_writer(std::io::stderr);
    let quiet = quiet.with_ansi(std::io::stderr().is_terminal());
    if std::env::var_os("CAIRN_LOG_FORMAT").is_some_and(|format| format == "json") {
        quiet
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .map_event_format(|format| Named { format, json: true })
            .init();
    } else {
        quiet.map_event_format(|format| Named { format, json: false }).init();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use cairn_core::NodeId;
    use cairn_core::entropy::SeededEntropy;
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

    #[tokio::test]
    async fn lines_of_a_request_name_it_and_others_do_not() {
        let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
        for json in [false, true] {
            let lines = Lines::default();
            let to = lines.clone();
            let plain = tracing_subscriber::fmt().with_writer(move || to.clone()).with_ansi(false);
            let logged = || tracing::warn!(drive = 7, "it fails");
            let both = async {
                logged();
                request_id::answering(id, async { logged() }).await;
            };
            let _quiet = if json {
                let format = plain.json().flatten_event(true);
                tracing::subscriber::set_default(format.map_event_format(|format| Named { format, json }).finish())
            } else {
                tracing::subscriber::set_default(plain.map_event_format(|format| Named { format, json }).finish())
            };
            both.await;
            let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
            let [other, named] = text.lines().collect::<Vec<_>>().try_into().unwrap();
            assert!(!other.contains(&id.to_string()), "{other}");
            if json {
                let named: serde_json::Value = serde_json::from_str(named).unwrap();
                assert_eq!((&named["request"], &named["drive"]), (&id.to_string().into(), &7.into()));
            } else {
                assert!(named.ends_with(&format!("it fails drive=7 request={id}")), "{named}");
            }
        }
    }
}
