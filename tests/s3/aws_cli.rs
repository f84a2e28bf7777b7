//! aws-cli, used as in the README.

use std::fs;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::process::Command;

use cairn_harness::server::Server;
use cairn_harness::{Seed, seed};
use rand::RngExt;
use sha2::{Digest, Sha256};

use crate::{CAIRN, clients, fresh, run, tree};

fn aws(server: &Server) -> Option<Command> {
    let key = server.credentials();
    let mut command = clients()?.aws();
    command
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_key)
        .env("AWS_DEFAULT_REGION", "us-east-1")
        .env("AWS_CONFIG_FILE", "/dev/null")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .args(["--endpoint-url", server.endpoint()]);
    Some(command)
}

#[test]
fn sync_round_trips_a_tree() {
    let files = if cairn_harness::long() { 1000 } else { 100 };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let Some(mut make) = aws(&server) else { return };
    let aws = || aws(&server).expect("the clients are installed");
    run(make.args(["s3", "mb", "s3://tree"]));
    let mut generator = Seed::take("directory round trip").generator();
    let (up, down) = (home.path().join("up"), home.path().join("down"));
    for number in 0..files {
        let dir = up.join(format!("dir {}/ü{}", number % 10, number % 3));
        fs::create_dir_all(&dir).unwrap();
        let length = generator.random_range(0..8192);
        fs::write(dir.join(format!("file+{number}.txt")), seed::bytes(&mut generator, length)).unwrap();
    }
    run(aws().args(["s3", "sync", "--only-show-errors"]).arg(&up).arg("s3://tree/t"));
    run(aws().args(["s3", "sync", "--only-show-errors", "s3://tree/t"]).arg(&down));
    assert!(tree(&up) == tree(&down), "the downloaded tree differs");
    let listed = run(aws().args(["s3", "ls", "--recursive", "s3://tree"]));
    assert_eq!(listed.lines().count(), files);
    // A second sync is a no-op only if sizes and times are reported correctly.
    let again = run(aws().args(["s3", "sync"]).arg(&up).arg("s3://tree/t"));
    assert_eq!(again.trim(), "");
    run(aws().args(["s3", "rm", "--recursive", "--only-show-errors", "s3://tree"]));
    let left = run(aws().args(["s3", "ls", "--summarize", "s3://tree"]));
    assert!(left.contains("Total Objects: 0"), "{left}");
    run(aws().args(["s3", "rb", "s3://tree"]));
    assert_eq!(run(aws().args(["s3", "ls"])).trim(), "");
}

/// The second terminal of a new user has neither `cairn` on its path nor the server's working directory.
#[tokio::test]
async fn commands_in_the_banner_store_an_object() {
    let Some(clients) = clients() else { return };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let banner = server.printed_until("Press Ctrl-C");
    let steps = banner.split_once("in another terminal:\n").unwrap().1.split_once("\n\n").unwrap().0;
    let path = format!("{}:/usr/bin:/bin", clients.bin().display());
    let mut shell = Command::new("/bin/sh");
    run(shell.args(["-ec", steps]).current_dir("/").env_clear().env("PATH", path).env("HOME", home.path()));
    assert_eq!(server.s3().get("stones", "hello.txt").await.ok(), "hello\n");
}

#[test]
fn readme_tour_of_history_brings_everything_back() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let Some(client) = aws(&server) else { return };
    let mut blocks = include_str!("../../README.md").split("```sh\n").filter_map(|rest| rest.split("```").next());
    let tour = blocks.find(|block| block.contains("cairn bucket rewind")).unwrap();
    let script = format!(r#"aws=("$@"); aws() {{ "${{aws[@]}}" "$@"; }}; cairn() {{ "$CAIRN" "$@"; }}; {tour}"#);
    let (root, down) = (Path::new(env!("CARGO_MANIFEST_DIR")), home.path().join("down"));
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script, "bash"]).arg(client.get_program()).args(client.get_args()).current_dir(root);
    shell.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let printed = run(shell.env("CAIRN", CAIRN).env("CAIRN_DIR", server.dir()));
    let files = tree(&root.join("docs/tutorial"));
    for (name, content) in &files {
        assert!(printed.contains(&format!("delete: s3://notes/{name}")), "{printed}");
        assert!(printed.contains(&format!(" {} {name}\n", content.len())), "the alias lists it: {printed}");
    }
    run(aws(&server).unwrap().args(["s3", "sync", "s3://notes"]).arg(&down));
    assert!(tree(&down) == files, "the rewound bucket differs");
}

fn sha256(path: &Path) -> String {
    let mut file = BufReader::new(fs::File::open(path).unwrap());
    let (mut hash, mut block) = (Sha256::new(), vec![0; 1 << 20]);
    loop {
        match file.read(&mut block).unwrap() {
            0 => return hex::encode(hash.finalize()),
            count => hash.update(&block[..count]),
        }
    }
}

#[test]
fn large_file_round_trips_in_parts() {
    let mebibytes: u64 = if cairn_harness::long() { 1024 } else { 64 };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let Some(mut make) = aws(&server) else { return };
    let aws = || aws(&server).expect("the clients are installed");
    run(make.args(["s3", "mb", "s3://large"]));
    let (up, down) = (home.path().join("up"), home.path().join("down"));
    let mut generator = Seed::take("large round trip").generator();
    let mut file = BufWriter::new(fs::File::create(&up).unwrap());
    for _ in 0..mebibytes {
        file.write_all(&seed::bytes(&mut generator, 1 << 20)).unwrap();
    }
    file.into_inner().unwrap();
    run(aws().args(["s3", "cp", "--only-show-errors"]).arg(&up).arg("s3://large/file"));
    let head = run(aws().args(["s3api", "head-object", "--bucket", "large", "--key", "file", "--query", "ETag"]));
    // aws-cli uses 8 MiB parts.
    assert!(head.contains(&format!("-{}", mebibytes / 8)), "the upload was not multipart: {head}");
    run(aws().args(["s3", "cp", "--only-show-errors", "s3://large/file"]).arg(&down));
    assert_eq!(sha256(&up), sha256(&down));
    // A move is a server-side copy and a delete.
    run(aws().args(["s3", "mv", "--only-show-errors", "s3://large/file", "s3://large/moved"]));
    let listed = run(aws().args(["s3", "ls", "s3://large"]));
    assert!(listed.contains(&format!("{} moved", mebibytes << 20)) && listed.lines().count() == 1, "{listed}");
    run(aws().args(["s3", "rb", "--force", "s3://large"]));
}

#[test]
fn wrong_and_missing_keys_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let Some(mut wrong) = aws(&server) else { return };
    let rejected = wrong.env("AWS_SECRET_ACCESS_KEY", "wrong").args(["s3", "ls"]).output().unwrap();
    assert!(!rejected.status.success());
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("SignatureDoesNotMatch"));
    let anonymous = aws(&server).unwrap().args(["--no-sign-request", "s3", "ls"]).output().unwrap();
    assert!(String::from_utf8_lossy(&anonymous.stderr).contains("AccessDenied"));
}
