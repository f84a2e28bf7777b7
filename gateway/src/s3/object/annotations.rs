//! Annotations: nothing can be annotated here, so every object has none. Clients that copy "all properties" ask for them.

use s3s::dto::{ListObjectAnnotationsInput, ListObjectAnnotationsOutput};

use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;

/// Answers ListObjectAnnotations, of an object that is there.
pub fn list(
    decision: &Decision,
    input: ListObjectAnnotationsInput,
) -> Result<ListObjectAnnotationsOutput, GatewayError> {
    let ListObjectAnnotationsInput { bucket, key, annotation_prefix, max_annotation_results, .. } = input;
    let found = decision.object()?;
    Ok(ListObjectAnnotationsOutput {
        annotation_count: Some(0),
        annotation_prefix,
        annotations: Some(Vec::new()),
        bucket: Some(bucket),
        key: Some(key),
        max_annotation_results,
        object_version_id: found.version_id,
        ..ListObjectAnnotationsOutput::default()
    })
}
