//! Tests of the search for later entries on one drive.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use cairn_core::Entropy;

use super::fixture::{Fixture, bytes_of, entries};
use crate::{Tail, search_tail};

/// A closed mirror with one group for each index.
async fn mirror(indexes: Range<u64>) -> Fixture {
    let fixture = Fixture::new(1, 2);
    let (log, _) = fixture.open().await.unwrap();
    for index in indexes {
        log.append(vec![entries(index, &[&format!("entry {index}.")])]).unwrap().await.unwrap();
    }
    log.close().await.unwrap();
    fixture
}

/// Searches the first drive for the entry `wanted`, among those after `index`.
fn search(fixture: &Fixture, index: u64, wanted: u64) -> Tail {
    let entropy: Arc<dyn Entropy> = fixture.entropy.clone();
    let drive = fixture.log_drives().swap_remove(0);
    search_tail(drive, fixture.clock.clone(), &entropy, index, |entry| *entry == format!("entry {wanted}."))
}

fn corrupt(fixture: &Fixture, index: u64) {
    let text = format!("entry {index}.");
    for (name, bytes) in bytes_of(fixture.disk(1)) {
        if let Some(offset) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            fixture.disk(1).flip_bit(&Path::new("/drive/log").join(name), offset as u64, 3).unwrap();
            return;
        }
    }
    panic!("the drive lacks entry {index}");
}

#[tokio::test]
async fn only_later_entries_are_found_and_nothing_is_written() {
    let fixture = mirror(0..40).await;
    let before = bytes_of(fixture.disk(1));
    assert_eq!(search(&fixture, 10, 11), Tail::Found);
    assert_eq!(search(&fixture, 10, 39), Tail::Found);
    assert_eq!(search(&fixture, 10, 10), Tail::NotFound);
    assert_eq!(search(&fixture, 39, 39), Tail::NotFound);
    assert!(bytes_of(fixture.disk(1)) == before);
}

#[tokio::test]
async fn log_that_does_not_reach_the_index_is_absent() {
    assert_eq!(search(&mirror(0..40).await, 40, 99), Tail::Absent);
    assert_eq!(search(&mirror(0..0).await, 0, 99), Tail::Absent);
}

#[tokio::test]
async fn damage_matters_only_after_the_index() {
    let fixture = mirror(0..40).await;
    corrupt(&fixture, 20);
    assert_eq!(search(&fixture, 10, 20), Tail::Unreadable);
    assert_eq!(search(&fixture, 10, 15), Tail::Found);
    assert_eq!(search(&fixture, 30, 20), Tail::NotFound);
}
