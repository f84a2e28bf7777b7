//! Tests of `gc::retire`.

use cairn_core::{LogIndex, SessionId, VersionId, WriteId};
use cairn_repair::gc::retire::{STEPS_MAX, Step, UPLOAD_STEPS, plan};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::manifest::{ManifestId, ManifestRow, ManifestState, RetirementRow};
use cairn_state_machine::rows::upload::{UploadId, UploadRetirementRow};
use cairn_state_machine::{MapRows, RowError};

fn manifest(counter: u64) -> ManifestId {
    ManifestId(WriteId { session: SessionId(7), counter })
}

fn upload(index: u64) -> UploadId {
    UploadId(VersionId { index: LogIndex(index), ordinal: 0 })
}

fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: R) {
    rows.apply([(R::key(key), Some(row.encode()))]);
}

fn retiring(rows: &mut MapRows, id: ManifestId, next_page: u32, pages: u32) {
    put(rows, &id, ManifestRow { state: ManifestState::Retiring, pages, bytes: 1, parts: None, has_offloaded: None });
    put(rows, &id, RetirementRow { next_page });
}

#[test]
fn plan_resumes_and_is_bounded() {
    let mut rows = MapRows::default();
    assert_eq!(plan(&rows).unwrap(), []);
    retiring(&mut rows, manifest(1), 5, 8);
    retiring(&mut rows, manifest(2), 0, 1);
    put(
        &mut rows,
        &manifest(3),
        ManifestRow { state: ManifestState::Referenced(1), pages: 9, bytes: 1, parts: None, has_offloaded: None },
    );
    let page = |id, page| Step::Page { manifest: manifest(id), page };
    assert_eq!(plan(&rows).unwrap(), [page(1, 5), page(1, 6), page(1, 7), page(2, 0)]);
    retiring(&mut rows, manifest(4), 3, 100_000);
    retiring(&mut rows, manifest(5), 0, 1);
    let steps = plan(&rows).unwrap();
    assert_eq!(steps.len(), STEPS_MAX);
    assert_eq!(steps.last(), Some(&page(4, 3 + STEPS_MAX as u32 - 5)));
    for index in 0..100 {
        put(&mut rows, &upload(index), UploadRetirementRow { next_part: 1 });
    }
    let steps = plan(&rows).unwrap();
    assert_eq!((steps.len(), steps[0]), (STEPS_MAX, Step::Parts { upload: upload(0) }));
    assert_eq!(steps[UPLOAD_STEPS], Step::Parts { upload: upload(1) });
}

#[test]
fn retirement_without_manifest_is_corruption() {
    let mut rows = MapRows::default();
    put(&mut rows, &manifest(1), RetirementRow { next_page: 0 });
    assert!(matches!(plan(&rows), Err(RowError::Corrupt { .. })));
}
