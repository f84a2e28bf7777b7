//! Examples of what state machine version 13 can newly store.

use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::website::WebsiteHostRow;

use super::*;

const BUCKET: BucketId = BucketId(5);
const HOST: &str = "www.example.org";

pub(super) fn rows(on: &mut impl Examples) {
    on.row("website_host", &HOST.to_owned(), WebsiteHostRow { bucket: BUCKET });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    vec![
        ("add_website_host", Operation::AddWebsiteHost(HOST.into(), BUCKET)),
        ("remove_website_host", Operation::RemoveWebsiteHost(HOST.into())),
    ]
}

#[test]
fn nothing_new_is_proposed_before_version_13() {
    for (name, operation) in operations() {
        assert_eq!(operation.min_version(), RELEASE_0_4_VERSION, "{name}");
    }
}
