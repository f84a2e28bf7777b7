//! The operations of Cairn and MinIO, which s3s cannot dispatch. Their handlers are compiled in `request::subresource`, and get
//! the route, the authorization, the request and its body.

use cairn_core::units::MIB;

use super::requirements::RequiredGrant::Owner;
use super::requirements::{LIST, bucket};
use super::spec::{ALL_CONDITIONS, BodyKind, Route, requires};
use crate::http::body::document::DocumentLimits;

/// The limits of the document of an atomic commit. The shortest entry has 22 bytes and is parsed into 440, in a `Vec` that can
/// have twice the needed capacity, so each byte may need 40. That also covers the stripe for the entries' bodies.
const COMMIT: BodyKind = BodyKind::Document(DocumentLimits::new(MIB, 40));

table! {
    GetChanges: requires(LIST)
        .route(Route::Get)
        .subresource("cairn-changes")
        .parameters(&["after", "max", "prefix", "wait"])
    => {
        |route, Read(decision), request, _| route.feed.get(decision, request).await
    }
    // Conditional headers pass validation, so that the handler can refuse them with a hint to put conditions on each change.
    Commit: requires(bucket(cairn_iam::history::COMMIT, Owner))
        .route(Route::Post)
        .subresource("cairn-commit")
        .logged_as("COMMIT")
        .conditions(ALL_CONDITIONS)
        .body(COMMIT)
    => {
        |route, Write(write), request, body| Box::pin(commit(&route.context, write, request.headers, body)).await
    }
    ListenBucketNotification: requires(bucket("s3:ListenBucketNotification", Owner))
        .route(Route::Get)
        .subresource("events")
        .parameters(&["ping", "prefix", "suffix"])
    => {
        |route, Read(decision), request, _| {
            Box::pin(listen::listen(&route.feed, route.context.region.as_deref(), decision, request)).await
        }
    }
}
