//! A client of the warehouse `lake` on a real server. It never retries. The benchmark includes this file too.

use std::time::Duration;

use bytes::Bytes;
use cairn_harness::{Response, S3};
use cairn_http_client::{HttpClient, Reach, Trust};
use cairn_node::config::credentials::Credentials;
use serde_json::{Value, json};

pub const TABLES: &str = "namespaces/sales/tables";

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Client {
    pub s3: S3,
    http: HttpClient,
    endpoint: String,
    token: String,
}

pub fn parse(response: Response) -> Value {
    serde_json::from_slice(&response.ok()).expect("the response is JSON")
}

impl Client {
    pub async fn log_in(endpoint: &str, key: Credentials) -> Self {
        let secret = cairn_s3_client::encode_query_value(&key.secret_key);
        let form = format!("grant_type=client_credentials&client_id={}&client_secret={secret}", key.access_key);
        let url = format!("{endpoint}/_iceberg/v1/oauth/tokens");
        let grant = parse(cairn_harness::s3::unsigned("POST", &url, form.into()).await);
        Self {
            s3: S3::new(endpoint, key),
            http: HttpClient::with_tls(Trust::plaintext(), Reach::Any),
            endpoint: endpoint.to_owned(),
            token: grant["access_token"].as_str().expect("a token").to_owned(),
        }
    }

    pub async fn create_warehouse(&self) {
        self.s3.make_bucket("lake").await.ok();
        self.send("POST", "namespaces", Some(&json!({"namespace": ["sales"]}))).await.ok();
    }

    pub async fn send(&self, method: &str, route: &str, document: Option<&Value>) -> Response {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{}/_iceberg/v1/lake/{route}", self.endpoint))
            .header("authorization", format!("Bearer {}", self.token))
            .body(document.map_or_else(Bytes::new, |document| document.to_string().into()))
            .expect("a well-formed request");
        Box::pin(self.http.send(request, TIMEOUT, usize::MAX)).await.map_err(|error| error.to_string()).into()
    }
}
