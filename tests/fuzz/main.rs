//! Replays the samples and the corpus of every fuzz target. `tests/fuzz/run` searches for new inputs.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod targets;

use std::collections::BTreeSet;
use std::path::Path;

use targets::TARGETS;
use targets::search::Search;

#[test]
fn samples_are_accepted_and_the_corpus_causes_no_failure() {
    let mut failures = Vec::new();
    for target in TARGETS {
        let (started, samples) = (std::time::Instant::now(), (target.samples)());
        assert!(!samples.is_empty(), "{} has no samples", target.name);
        let inputs = samples.iter().map(|input| (input.clone(), true));
        for (input, is_sample) in inputs.chain(target.corpus().into_iter().map(|input| (input, false))) {
            let problem = match target.check(&input) {
                Ok(false) if is_sample => "the sample is rejected".to_owned(),
                Ok(_) => continue,
                Err(failure) => failure,
            };
            failures.push(format!("{}: {problem}\n  input: {:.400}", target.name, input.escape_ascii().to_string()));
        }
        eprintln!("{}: {} samples, {:.1?}", target.name, samples.len(), started.elapsed());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn text_in_a_cdata_section_is_never_dropped() {
    let s3 = TARGETS.iter().find(|target| target.name == "s3").unwrap();
    let delete =
        |key| format!("POST /data?delete\ncontent-md5: $md5\n\n<Delete><Object><Key>{key}</Key></Object></Delete>");
    assert_eq!(s3.check(delete("inline.tmp").as_bytes()), Ok(true));
    assert_eq!(s3.check(delete("inline<![CDATA[.tmp]]>").as_bytes()), Ok(false));
    assert_eq!(cairn_s3_client::xml::Element::parse(b"<Key>a<![CDATA[&b]]></Key>").unwrap().content, "a&b");
}

#[test]
fn text_in_a_lifecycle_filter_is_not_read_as_an_empty_filter() {
    let s3 = TARGETS.iter().find(|target| target.name == "s3").unwrap();
    let put = |filter| {
        let rule = format!("<Status>Enabled</Status><Filter>{filter}</Filter><Expiration><Days>1</Days></Expiration>");
        format!(
            "PUT /data?lifecycle\ncontent-md5: $md5\n\n<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"
        )
    };
    assert_eq!(s3.check(put(" <Prefix>logs/</Prefix>").as_bytes()), Ok(true));
    assert_eq!(s3.check(put("logs/").as_bytes()), Ok(false));
}

/// A variant of the S3 fuzz target that treats a refused request as a failure.
const STRICT_S3: targets::Target = targets::Target {
    run: |input| {
        assert!((TARGETS.iter().find(|target| target.name == "s3").unwrap().run)(input), "refused");
        true
    },
    ..TARGETS[0]
};

#[test]
fn failure_on_a_shared_node_is_saved_with_the_inputs_that_it_needs() {
    let mut search = Search::default();
    search.check(&STRICT_S3, b"DELETE /data/inline").unwrap();
    let dependent = search.check(&STRICT_S3, b"GET /data/inline").unwrap_err();
    assert_eq!(STRICT_S3.check(&dependent.input), Err(dependent.message));

    search.check(&STRICT_S3, b"DELETE /data/inline").unwrap();
    assert_eq!(search.check(&STRICT_S3, b"GET /data/missing").unwrap_err().input, b"GET /data/missing");
}

#[test]
fn node_is_not_shared_after_an_input_has_locked_its_user_out() {
    let mut search = Search::default();
    search.check(&STRICT_S3, b"@iam GET /?Action=DeleteAccessKey&UserName=alice&AccessKeyId=ALICEALICEALICE1").unwrap();
    search.check(&STRICT_S3, b"@alice GET /data/inline").unwrap();
}

#[test]
fn every_format_has_a_target() {
    let pages = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/formats")).unwrap();
    let pages = pages.map(|page| page.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned());
    let covered = TARGETS.iter().filter_map(|target| target.format).chain(["README"]).map(str::to_owned);
    assert_eq!(BTreeSet::from_iter(pages), BTreeSet::from_iter(covered));
}

#[test]
fn panics_in_tasks_and_large_allocations_are_failures() {
    let check = |run| targets::Target { run, ..TARGETS[0] }.check(b"");
    let in_task = check(|_| targets::simulate(async { tokio::spawn(async { panic!("expected") }).await.is_ok() }));
    assert!(in_task.unwrap_err().contains("expected"));
    let allocation = check(|_| std::hint::black_box(Vec::<u8>::with_capacity(1 << 30)).is_empty());
    assert!(allocation.unwrap_err().contains("allocated"));
}
