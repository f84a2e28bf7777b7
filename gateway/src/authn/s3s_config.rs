//! The configuration of s3s: which signatures it verifies, and how much of a body it buffers to do so.

use cairn_core::units::{MIB, PUT_BYTES_MAX};
use s3s::config::S3Config;
use s3s::region::Region;

use crate::authn::sigv4;

/// The longest XML body that s3s keeps. The guards' bounds are tighter; this is the last line.
const XML_BYTES_MAX: usize = 8 * MIB as usize;

/// The longest signed chunk of an `aws-chunked` body: s3s keeps it whole until its signature is verified, before any memory
/// is reserved for it. Clients send 64 KiB to a MiB.
const SIGNED_CHUNK_BYTES_MAX: usize = MIB as usize;

/// Builds the configuration. Returns `None` if `region` is not a valid region name.
pub fn build(region: Option<&str>) -> Option<S3Config> {
    let parsed = region.map(str::parse::<Region>).transpose();
    let mut config = S3Config::default();
    config.expected_region = parsed.ok()?;
    config.presigned_url_max_skew_time_secs = sigv4::SKEW_SECONDS_MAX;
    config.xml_max_body_size = XML_BYTES_MAX;
    config.put_object_max_size = Some(PUT_BYTES_MAX);
    // The administration bounds its bodies itself, and objects pass by a route when their requests are mended.
    config.custom_route_max_body_size = None;
    config.aws_chunked_stream_max_chunk_size = SIGNED_CHUNK_BYTES_MAX;
    config.sig_v4_allowed_services = vec!["s3".to_owned()];
    // The signature is over what it says, whether the header is signed or not.
    config.unsigned_amz_header_allowlist = vec![sigv4::DATE_HEADER.to_owned()];
    // Neither gets here: forms and version 2 are verified by us.
    config.allow_post_signature = false;
    config.enable_sig_v2 = false;
    // The operation follows from the method, the path and the sub-resources, never from a name that `x-id` gives it.
    config.operation_id_routing = false;
    Some(config)
}
