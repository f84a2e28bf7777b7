//! An example of a server access logging configuration.

use cairn_core::{BucketId, BucketName};
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};

pub(super) fn config() -> BucketConfig {
    let (target, target_name) = (BucketId(10 << 16), BucketName::new("logs").unwrap());
    BucketConfig::Logging(BucketLogging {
        target,
        target_name,
        prefix: "a/".into(),
        key_format: LogKeyFormat::EventTime,
    })
}
