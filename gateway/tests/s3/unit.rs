//! Tests of single modules, arranged like `src`. They are here so that the crate is compiled only once (ADR 0110).

mod authn {
    mod post_policy;
    mod post_signature;
    mod scheme;
    mod sigv2;
    mod sigv4;
}
mod authz {
    mod request_context;
}
mod http {
    mod body;
    mod buffered;
    mod host;
    mod metrics;
    mod peer;
    mod query_string;
    mod rate_limit;
    mod request_id;
    mod response_batching;
    mod shutdown;
    mod tls;
    mod url_encoding;
}
mod operations;
mod request_scope;
mod protocol {
    mod checksum_headers;
    mod error;
    mod error_document;
    mod form;
    mod form_file;
    mod grants;
    mod names;
    mod response;
    mod tags;
}
mod recording {
    mod bucket_logs;
    mod log_line;
    mod record;
}
mod request {
    mod normalize;
    mod validate {
        mod headers;
        mod query;
    }
}
mod s3 {
    mod control;
    mod sse;
    mod atomic {
        mod sources;
    }
    mod bucket {
        mod continuation_token;
        mod cors;
        mod encryption;
        mod lifecycle;
        mod listing;
        mod lock;
        mod noop_put;
        mod versioning;
        mod website;
    }
    mod multipart {
        mod checksum;
        mod complete;
        mod upload_part_copy;
    }
    mod object {
        mod attributes;
        mod get_attributes;
        mod lock;
        mod part;
        mod preconditions;
        mod range;
        mod request_body;
        mod storage_class;
    }
    mod post_object {
        mod success;
    }
}
mod web {
    mod cors;
    mod website;
}
