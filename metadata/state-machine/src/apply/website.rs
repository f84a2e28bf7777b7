//! Assigns host names to the websites of buckets, and removes them.

use cairn_core::BucketId;

use crate::apply::capacity;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::outcome::{Outcome, Rejection};
use crate::row::Table;
use crate::rows::bucket::BucketRow;
use crate::rows::website::{WEBSITE_HOSTS_MAX, WebsiteHostRow, is_host_name};

pub(crate) fn add_host(rows: &mut Transaction<'_>, host: &str, bucket: BucketId) -> Result<Outcome, Stop> {
    if !is_host_name(host) {
        return Err(malformed("invalid host name"));
    }
    rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    let host = host.to_owned();
    match rows.get::<WebsiteHostRow>(&host)? {
        Some(current) if current.bucket == bucket => return Ok(Outcome::Done),
        // A name can be taken over only from a bucket that has been deleted.
        Some(current) => {
            if rows.get::<BucketRow>(&current.bucket)?.is_some() {
                return Err(Rejection::Conflict.into());
            }
        }
        None => {
            capacity::admit_row(rows)?;
            if rows.keys::<WebsiteHostRow>(&[Table::WebsiteHost as u8], WEBSITE_HOSTS_MAX)?.len() >= WEBSITE_HOSTS_MAX {
                return Err(malformed("websites can have at most 1,000 host names in all"));
            }
        }
    }
    rows.put(&host, WebsiteHostRow { bucket })?;
    Ok(Outcome::Done)
}

pub(crate) fn remove_host(rows: &mut Transaction<'_>, host: &str) -> Result<Outcome, Stop> {
    if !is_host_name(host) {
        return Err(malformed("invalid host name"));
    }
    let host = host.to_owned();
    if rows.get::<WebsiteHostRow>(&host)?.is_some() {
        rows.remove::<WebsiteHostRow>(&host)?;
    }
    Ok(Outcome::Done)
}
