//! The configuration of s3s: which signatures it verifies, and how much of a body it buffers to do so.

use cairn_core::units::{MIB, PUT_BYTES_MAX};
use s3s::config::S3Config;
use s3s::region::Region;

use crate::authn::sigv4;
use crate::http::body::document::SIGNED_CHUNK_BYTES_MAX;

/// The longest XML body that s3s buffers. This is a backstop: the limits in `request::validate` are tighter.
const XML_BYTES_MAX: usize = 8 * MIB as usize;

/// Builds the configuration. Returns `None` if `region` is not a valid region name.
pub fn build(region: Option<&str>) -> Option<S3Config> {
    let parsed = region.map(str::parse::<Region>).transpose();
    let mut config = S3Config::default();
    config.expected_region = parsed.ok()?;
    config.presigned_url_max_skew_time_secs = sigv4::SKEW_SECONDS_MAX;
    config.xml_max_body_size = XML_BYTES_MAX;
    config.put_object_max_size = Some(PUT_BYTES_MAX);
    // No limit here. The admin API limits its own bodies, and object uploads that need normalization also pass through a custom
    // route, where a limit would refuse large objects.
    config.custom_route_max_body_size = None;
    config.aws_chunked_stream_max_chunk_size = SIGNED_CHUNK_BYTES_MAX as usize;
    config.sig_v4_allowed_services = vec!["s3".to_owned()];
    // Allow these headers unsigned, because the gateway adds them if they are missing. By then, `sigv4::resolve_unsigned_headers`
    // has checked the client's own headers.
    config.unsigned_amz_header_allowlist = vec![sigv4::DATE_HEADER.to_owned(), sigv4::TRAILER_HEADER.to_owned()];
    // The gateway verifies POST forms and SigV2 itself.
    config.allow_post_signature = false;
    config.enable_sig_v2 = false;
    // Ignore the `x-id` query parameter. Only the method, the path and the subresources may select the operation.
    config.operation_id_routing = false;
    Some(config)
}
