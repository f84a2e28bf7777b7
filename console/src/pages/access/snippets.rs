//! Configurations of S3 clients that can be pasted as they are.

use cairn_s3_client::signature::REGION;
use maud::{Markup, html};
use serde_json::Value;

use crate::context::Context;
use crate::ui::{self, quote};

/// What each client calls the access key, the secret key, the session token, the endpoint and the region.
const AWS_CLI: [&str; 5] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL", "AWS_DEFAULT_REGION"];
const RCLONE: [&str; 5] = ["access_key_id", "secret_access_key", "session_token", "endpoint", "region"];
const BOTO3: [&str; 5] =
    ["aws_access_key_id", "aws_secret_access_key", "aws_session_token", "endpoint_url", "region_name"];

pub fn snippets(cx: &Context<'_>, (access_key, secret_key): (&str, &str), token: Option<&str>) -> Markup {
    let endpoint = cx.s3_endpoint().map_or_else(|| "S3_ENDPOINT".to_owned(), |endpoint| endpoint.origin());
    let values = [Some(access_key), Some(secret_key), token, Some(&endpoint), cx.region().or(Some(REGION))];
    let settings = |names: [&str; 5], line: fn(&str, &str) -> String| -> String {
        names.into_iter().zip(values).filter_map(|(name, value)| Some(line(name, value?))).collect()
    };
    // With a custom endpoint, the AWS CLI uses path-style addressing by default, so no option is needed.
    let aws = settings(AWS_CLI, |name, value| format!("export {name}={}\n", quote(value))) + "aws s3 ls";
    let rclone = format!(
        "rclone config create cairn s3 provider=Other \\\n{}  force_path_style=true\nrclone lsd cairn:",
        settings(RCLONE, |name, value| format!("  {name}={} \\\n", quote(value))),
    );
    let boto3 = format!(
        "import boto3\nfrom botocore.config import Config\n\ns3 = boto3.client(\n    \"s3\",\n{}    \
         config=Config(s3={{\"addressing_style\": \"path\"}}),\n)\n\
         print([bucket[\"Name\"] for bucket in s3.list_buckets()[\"Buckets\"]])",
        settings(BOTO3, |name, value| format!("    {name}={},\n", Value::from(value))),
    );
    html! {
        div.snippets {
            @for (client, snippet) in [("AWS CLI", aws), ("rclone", rclone), ("boto3", boto3)] {
                details open[client == "AWS CLI"] {
                    summary { (client) }
                    (ui::copyable(&format!("For {client}"), snippet))
                }
            }
        }
    }
}
