//! Writes the buckets and identities of the caller's account as a file. The APIs return no secrets, so it has none.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::bucket::Bucket;
use cairn_admin_api::api::identity::ListRequest;
use cairn_admin_api::client::HttpRequest;
use cairn_admin_api::endpoints;
use cairn_core::BucketName;
use http::Method;

use crate::setup::FILE_BYTES_MAX;
use crate::transport::{self, Result, ServerError, Transport};
use crate::{bucket, identity, text};

const HEADER: &str = "\
# Buckets, policies, groups, users and roles, written by `cairn export` for `cairn apply`.
# Access keys are comments: to use one, remove its # and name the source of its secret.
";

const NO_QUOTAS: &str = "# Quotas and compression are left out, because reading them requires cairn:ListBuckets.\n";

/// Returns the text of the file. It is not a snapshot: a concurrent change may be included or not.
pub async fn export(server: &dyn Transport) -> Result<String, ServerError> {
    let buckets = list_buckets(server).await?;
    let names: BTreeSet<String> = buckets.keys().cloned().collect();
    let mut file = [HEADER, if buckets.values().any(Option::is_none) { NO_QUOTAS } else { "" }].concat();
    for (name, described) in &buckets {
        append(&mut file, "buckets", name, &bucket::export(server, (name, described.as_ref()), &names).await?)?;
    }
    for (kind, table) in identity::TABLES {
        let mut request = ListRequest { kind, account: None, after: None, limit: None };
        loop {
            let page = transport::admin(server, endpoints::LIST_IDENTITIES, &request).await?;
            // Skip the built-in policies, which have no creation time.
            for listed in page.identities.iter().filter(|listed| listed.created_ms.is_some()) {
                if let Some(lines) = identity::export(server, (kind, &listed.name), &names).await? {
                    append(&mut file, table, &listed.name, &lines)?;
                }
            }
            request.after = page.next;
            if request.after.is_none() {
                break;
            }
        }
    }
    Ok(file)
}

fn append(file: &mut String, table: &str, name: &str, lines: &[String]) -> Result<()> {
    file.push_str(&format!("\n[{table}.{}]\n", text::key(name)));
    file.extend(lines.iter().flat_map(|line| [line, "\n"]));
    if file.len() > FILE_BYTES_MAX {
        return Err(ServerError::Impossible(format!("the file would be longer than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(())
}

/// The buckets of the caller's account, with their description in the admin API if the caller may read it.
async fn list_buckets(server: &dyn Transport) -> Result<BTreeMap<String, Option<Bucket>>> {
    let (mut buckets, mut query, mut may_describe) = (BTreeMap::new(), String::new(), true);
    loop {
        let request = HttpRequest::s3(Method::GET, "/".to_owned(), query, Default::default());
        let page = transport::xml(&server.send(&request).await?)?;
        for entry in page.all("Buckets").flat_map(|list| list.all("Bucket")) {
            let name =
                entry.text("Name").filter(|name| BucketName::new(*name).is_ok()).ok_or(ServerError::Malformed)?;
            if may_describe {
                match bucket::describe(server, name).await {
                    Err(error) if error.status() == Some(403) => may_describe = false,
                    // For the cluster's root, S3 also lists the buckets of other accounts, so keep only those that the caller's
                    // account owns.
                    described => {
                        let own = described?.filter(|bucket| Some(&*bucket.owner) == page.text("Owner/ID"));
                        buckets.extend(own.map(|bucket| (name.to_owned(), Some(bucket))));
                        continue;
                    }
                }
            }
            buckets.insert(name.to_owned(), None);
        }
        let Some(token) = page.text("ContinuationToken") else { return Ok(buckets) };
        query = form_urlencoded::Serializer::new(String::new()).append_pair("continuation-token", token).finish();
    }
}
