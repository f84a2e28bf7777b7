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
