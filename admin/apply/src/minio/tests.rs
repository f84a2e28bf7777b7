//! An imported identity or policy allows nothing that MinIO denies.

use super::*;

#[test]
fn service_account_inherits_only_with_a_blank_policy() {
    for (version, omissions) in [("", 0), ("2012-10-17", 1)] {
        let own_policy = json!({"Version": version, "Statement": []});
        let account = json!({"parent": "admin", "secretKey": "password", "status": "on", "sessionPolicy": own_policy});
        let tables = BTreeMap::from([("svcaccts", Table::from([("service".to_owned(), account)]))]);
        let omitted = MinioImport::from_tables(tables, Some("admin"), WallTime(0)).omitted;
        assert_eq!(omitted.len(), omissions, "{omitted:?}");
    }
}

fn conditional(effect: &str, condition: &Value) -> Value {
    json!({"Statement": {"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*", "Condition": condition}})
}

#[test]
fn condition_on_the_user_id_tests_the_name() {
    let original = conditional("Deny", &json!({"StringEquals": {"aws:userid": "ada"}}));
    let translated = policy::translate(&original, &mut Vec::new()).unwrap();
    assert_eq!(translated[0]["Condition"], json!({"StringEquals": {"aws:username": "ada"}}));
}

#[test]
fn restriction_that_needs_an_empty_value_is_refused() {
    for (effect, operator, value, is_kept) in [
        ("Deny", "StringEquals", "", false),
        ("Deny", "Null", "false", false),
        ("Allow", "StringNotLike", "*", false),
        ("Allow", "ForAllValues:StringLike", "https://example.org/*", false),
        ("Allow", "StringLike", "https://example.org/*", true),
        ("Deny", "StringNotLike", "https://example.org/*", true),
        ("Deny", "StringNotLike", "", true),
    ] {
        let original = conditional(effect, &json!({operator: {"aws:Referer": value}}));
        assert_eq!(translate_bucket_policy(&original).is_ok(), is_kept, "{original}");
        assert_eq!(policy::translate(&original, &mut Vec::new()).is_ok_and(|it| !it.is_empty()), is_kept, "{original}");
    }
}

#[test]
fn deny_covers_the_bucket_if_it_matches_the_empty_key() {
    for resource in ["arn:aws:s3:::photos/", "arn:aws:s3:::photos/**"] {
        let original = json!({"Statement": {"Effect": "Deny", "Action": "s3:ListBucket", "Resource": resource}});
        let translated = policy::translate(&original, &mut Vec::new()).unwrap();
        assert_eq!(translated[0]["Resource"], json!(["arn:aws:s3:::photos", resource]));
    }
}

#[test]
fn condition_on_the_address_is_kept_with_a_note_about_proxies() {
    let original = conditional("Allow", &json!({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}));
    let mut notes = Vec::new();
    assert_eq!(policy::translate(&original, &mut notes).unwrap().len(), 1);
    assert!(notes[0].contains("--trusted-proxies"));
}

#[test]
fn condition_on_the_ldap_name_also_restricts_local_users() {
    let deny = conditional("Deny", &json!({"StringEquals": {"ldap:username": "ada"}}));
    let translated = policy::translate(&deny, &mut Vec::new()).unwrap();
    assert_eq!(translated[0]["Condition"], deny["Statement"]["Condition"]);
    let local = json!({"StringEquals": {"aws:username": "ada"}, "Null": {"ldap:username": "true"}});
    assert_eq!(translated[1]["Condition"], local);
    policy::document(&translated).unwrap();
    let allow = conditional("Allow", &json!({"StringNotEquals": {"ldap:username": "ada"}}));
    let translated = policy::translate(&allow, &mut Vec::new()).unwrap();
    assert_eq!(translated[0]["Condition"]["Null"], json!({"ldap:username": "false"}));
}

#[test]
fn negated_operator_applies_to_the_whole_set() {
    for (operator, expected) in [
        ("StringNotEquals", "ForAllValues:StringNotEquals"),
        ("ForAnyValue:StringNotLike", "ForAllValues:StringNotLike"),
        ("ForAllValues:StringNotEquals", "ForAnyValue:StringNotEquals"),
        ("ForAnyValue:StringEquals", "ForAnyValue:StringEquals"),
    ] {
        let original = conditional("Allow", &json!({operator: {"jwt:groups": "contractors"}}));
        let translated = policy::translate(&original, &mut Vec::new()).unwrap();
        assert_eq!(translated[0]["Condition"], json!({expected: {"jwt:groups": "contractors"}}));
    }
}

#[test]
fn deny_also_covers_the_folder_of_a_key_and_the_acl_of_a_bucket() {
    let translate = |action: &str, resource: &str| {
        let original = json!({"Statement": {"Effect": "Deny", "Action": action, "Resource": resource}});
        policy::translate(&original, &mut Vec::new()).unwrap().remove(0)
    };
    let of_key = translate("s3:PutObject", "arn:aws:s3:::b/k");
    assert_eq!(of_key["Resource"], json!(["arn:aws:s3:::b/k", "arn:aws:s3:::b/k/"]));
    let of_bucket = translate("s3:GetBucketPolicy", "arn:aws:s3:::b");
    assert_eq!(of_bucket["Action"], json!(["s3:GetBucketAcl", "s3:GetBucketPolicy"]));
}
