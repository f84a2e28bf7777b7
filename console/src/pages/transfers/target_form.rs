//! The form that adds a target. The Transfers page and the rules of a bucket share it.

use cairn_admin_api::api::target::{PutTargetRequest, Target, TargetKind};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Command, Field, Form};
use crate::url::Url;

pub const PUT_TARGET: &str = "cairn:PutTarget";

fn label(kind: TargetKind) -> &'static str {
    match kind {
        TargetKind::Webhook => "Webhook",
        TargetKind::Nats => "NATS JetStream",
        TargetKind::Kafka => "Kafka",
        TargetKind::S3 => "S3",
        TargetKind::Files => "Files",
    }
}

fn url_help(kind: TargetKind) -> &'static str {
    match kind {
        TargetKind::Webhook => "https://HOST/PATH. It receives a test event.",
        TargetKind::Nats => "nats://HOST/SUBJECT or nats+tls://HOST/SUBJECT. The stream must exist.",
        TargetKind::Kafka => "kafka://HOST/TOPIC or kafka+tls://HOST/TOPIC. The topic must exist.",
        TargetKind::S3 => "https://HOST/BUCKET or https://HOST/BUCKET/PREFIX. The bucket must exist.",
        TargetKind::Files => "MinIO's drives, separated by commas, or one directory. They must be under --import-dir.",
    }
}

fn credentials(kind: TargetKind) -> Markup {
    let mechanisms = [("", "PLAIN"), ("scram-sha-256", "SCRAM-SHA-256"), ("scram-sha-512", "SCRAM-SHA-512")];
    html! {
        div.fields {
            @match kind {
                TargetKind::Webhook => {
                    (Field::secret("secret", "Signing key").required().help("Any long random text. The receiver verifies requests with it."))
                    (Field::secret("token", "Bearer token").placeholder("None"))
                }
                TargetKind::Nats | TargetKind::Kafka => {
                    (Field::text("user", "User").placeholder("None"))
                    (Field::secret("secret", "Password").placeholder("None"))
                    @if kind == TargetKind::Nats {
                        (Field::secret("token", "Token").placeholder("None"))
                    } @else {
                        (Field::select("sasl", "SASL mechanism", mechanisms))
                    }
                }
                TargetKind::Files => {}
                TargetKind::S3 => {
                    (Field::text("user", "Access key").required())
                    (Field::secret("secret", "Secret key").required())
                    (Field::text("region", "Region").placeholder("us-east-1"))
                }
            }
        }
    }
}

/// The form that adds a target of one of `kinds`. If `bucket` is not empty, the form proposes restricting the target to that
/// bucket.
pub fn form(action: Url, kinds: &[TargetKind], bucket: &str) -> Markup {
    let command = Command::new("cairn target add")
        .field("", "name")
        .field("", "kind")
        .url_field("url")
        .field("--user", "user")
        .if_set("secret", "--secret-file secret.txt")
        .if_set("token", "--token-file token.txt")
        .field("--region", "region")
        .field("--sasl", "sasl")
        .field("--bucket", "only_bucket")
        .if_set("ca", "--target-ca ca.pem");
    let help =
        html! { @for kind in kinds { span data-when="kind" data-equals=(kind.to_string()) { (url_help(*kind)) } } };
    let fields = html! {
        div.fields {
            (Field::text("name", "Name").required())
            @if let [kind] = kinds {
                input type="hidden" name="kind" value=(kind.to_string());
            } @else {
                (Field::select("kind", "Kind", kinds.iter().map(|kind| (kind, label(*kind)))))
            }
            (Field::text("only_bucket", "Only for the local bucket").value(bucket).placeholder("All of the default account"))
        }
        (Field::text("url", "URL").required().help(help))
        @for kind in kinds { (ui::fields_when("kind", &kind.to_string(), credentials(*kind))) }
        details {
            summary { "More settings" }
            (Field::code("ca", "CA certificates", 3).help("In PEM format. They replace the roots of the system."))
        }
        small { "Secrets, including the query of a webhook's URL, are stored encrypted and never shown again. The command reads them from files." }
    };
    Form::new(action, "Test and add", command).fields(fields)
}

pub async fn submit(cx: &Context<'_>) -> Result<Target> {
    let request = PutTargetRequest {
        name: cx.required("name")?.trim().to_owned(),
        kind: serde_json::from_value(cx.required("kind")?.into()).map_err(Error::invalid)?,
        url: cx.required("url")?.trim().to_owned(),
        user: cx.parse("user")?,
        secret: cx.parse("secret")?,
        token: cx.parse("token")?,
        region: cx.parse("region")?,
        sasl: cx.parse("sasl")?,
        ca_pem: cx.parse("ca")?,
        buckets: Vec::from_iter(cx.parse("only_bucket")?),
        ..PutTargetRequest::default()
    };
    cx.admin(endpoints::PUT_TARGET, &request).await
}
