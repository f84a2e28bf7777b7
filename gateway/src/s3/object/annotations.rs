//! ListObjectAnnotations. Annotations are not implemented, so the list is always empty. Clients call this when they
//! copy all properties of an object.

use s3s::dto::{ListObjectAnnotationsInput, ListObjectAnnotationsOutput};

use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;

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
