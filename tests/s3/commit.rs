//! `cairn commit` with the example of its guide.

use serde_json::Value;

use crate::fresh;

#[tokio::test]
async fn example_of_the_guide_commits_once() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let s3 = server.s3();
    s3.make_bucket("site").await.ok();
    s3.put("site", "staging/video.mp4", "video".into()).await.ok();
    let page = include_str!("../../docs/how-to/atomic-commits.md");
    let file = home.path().join("release.json");
    std::fs::write(&file, page.split("```json\n").nth(1).unwrap().split("```").next().unwrap()).unwrap();
    std::fs::write(home.path().join("index.html"), "page").unwrap();
    let commit = |options: &[&str]| server.cli(&[&["commit", "site", file.to_str().unwrap()], options].concat());
    let (text, code) = commit(&["--token", "release-2"]);
    assert!(code == 0 && text.starts_with("Committed at index "), "{text}");
    assert_eq!(commit(&["--token", "release-2", "--json"]).0.parse::<Value>().unwrap()["replayed"], true);
    assert_eq!(commit(&[]).1, 1, "the staged object is gone");
    assert_eq!(s3.get("site", "v2/index.html").await.ok(), "page");
    assert_eq!(s3.get("site", "v2/video.mp4").await.ok(), "video");
}
