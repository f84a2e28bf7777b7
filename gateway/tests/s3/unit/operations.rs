//! Tests of `operations`.

use cairn_gateway::BucketSetting;
use cairn_gateway::operations::{BodyKind, Route, all, find, names, requirements};
use cairn_gateway::request::subresource;
use http::Method;

#[test]
fn unsupported_operation_is_not_implemented() {
    assert_eq!(find("GetObject").unwrap().name, "GetObject");
    for name in ["CreateSession", "RestoreObject", "PutBucketInventoryConfiguration", ""] {
        assert_eq!(find(name).unwrap_err().code().as_str(), "NotImplemented", "{name}");
    }
}

#[test]
fn memory_factor_covers_parsed_parts() {
    let BodyKind::Document(limits) = find("CompleteMultipartUpload").unwrap().body else { panic!("no document") };
    let part = size_of::<s3s::dto::CompletedPart>() as u64;
    assert!(2 * part <= limits.memory_per_byte * "<Part/>".len() as u64, "{part} bytes");
}

#[test]
fn every_operation_requires_an_action_that_policies_can_name() {
    for spec in all() {
        for action in [spec.requirement.action, spec.requirement.version_action] {
            let is_s3_action = cairn_iam::policy::s3_action(action) == Some(action);
            assert!(is_s3_action || cairn_iam::history::is_bucket_action(action), "{}: {action}", spec.name);
        }
    }
    assert_eq!(requirements::for_operation("MadeUp"), None);
}

#[test]
fn operation_names_are_unique() {
    let all: Vec<_> = names().collect();
    for (at, name) in all.iter().enumerate() {
        assert!(!all[..at].contains(name), "{name}");
    }
}

#[test]
fn subresource_has_the_same_log_name_in_every_row() {
    for spec in all() {
        let first = all().find(|other| other.subresource == spec.subresource).unwrap();
        assert_eq!(spec.log_name, first.log_name, "{} and {}", spec.name, first.name);
    }
}

#[test]
fn every_bucket_setting_can_be_read_and_written() {
    for setting in BucketSetting::ALL {
        for verb in ["Get", "Put"] {
            let mut rows = all().filter(|spec| spec.subresource == Some(setting.subresource()));
            assert!(rows.any(|spec| spec.name.starts_with(verb) && !spec.requirement.object), "{verb} {setting:?}");
        }
    }
}

#[test]
fn every_extension_is_routed_only_with_its_method() {
    for spec in all() {
        let method = match spec.route {
            Route::S3 => continue,
            Route::Get => Method::GET,
            Route::Post => Method::POST,
        };
        let uri = format!("/bucket?{}=", spec.subresource.unwrap()).parse().unwrap();
        assert_eq!(subresource::operation(&method, &uri).map(|found| found.name), Some(spec.name));
        assert!(subresource::operation(&Method::PUT, &uri).is_none(), "{}", spec.name);
    }
}
