//! The operations of Cairn and MinIO, which s3s cannot dispatch. Their handlers are compiled in `request::subresource`, and get
//! the route, the authorization, the request and its body.

use cairn_core::units::MIB;

use super::requirements::RequiredGrant::Owner;
use super::requirements::{LIST, bucket};
use super::spec::{ALL_CONDITIONS, BodyKind, Route, requires};
use crate::http::body::document::DocumentLimits;

/// A member of 22 bytes is parsed into 440, in a `Vec` that doubles. That also covers the stripe for the bodies.
const COMMIT: BodyKind = BodyKind::Document(DocumentLimits::new(MIB, 40));

table! {
    GetChanges: requires(LIST)
        .route(Route::Get)
        .subresource("cairn-changes")
        .parameters(&["after", "max", "prefix", "wait"])
    => {
        |route, Read(decision), request, _| route.feed.get(decision, request).await
    }
    // The handler refuses the conditions, and names those of the members.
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
