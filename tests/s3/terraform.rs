//! OpenTofu with the AWS provider applies `terraform/`, after which its plan must be empty.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_harness::webhook::{self, Reply};

use crate::{fresh, run, with_key};

#[test]
fn second_plan_is_empty() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    // The packages of conda-forge put the provider beside the program, so nothing is downloaded.
    let has_provider = |bin: &Path| bin.join("tofu").is_file() && bin.join("../plugins").is_dir();
    let Some(bin) = std::env::split_paths(&std::env::var_os("PATH").unwrap()).find(|bin| has_provider(bin)) else {
        return cairn_harness::skip("install the conda-forge packages opentofu and terraform-provider-aws");
    };
    let home = tempfile::tempdir().unwrap();
    for file in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/terraform")).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), home.path().join(file.file_name())).unwrap();
    }
    let server = fresh(&home).start();
    // Only an administrator can define the targets of notifications and of replication.
    let (key, secret) = (server.credentials(), home.path().join("secret"));
    fs::write(&secret, &key.secret_key).unwrap();
    let (hook, replica) = (webhook::serve(|_| Reply::Status(200)), format!("{}/replica", server.endpoint()));
    for command in [
        &["bucket", "add", "replica"][..],
        &["target", "add", "hooks", "webhook", &hook, "--secret-file", secret.to_str().unwrap()],
        &[
            "target",
            "add",
            "site-b",
            "s3",
            &replica,
            "--user",
            &key.access_key,
            "--secret-file",
            secret.to_str().unwrap(),
        ],
    ] {
        let (printed, code) = server.cli(command);
        assert_eq!(code, 0, "{command:?}: {printed}");
    }
    let tofu = |arguments: &[&str]| {
        let mut command = with_key(Command::new(bin.join("tofu")), &server);
        command.current_dir(home.path()).args(arguments).args(["-no-color", "-input=false"]);
        command.env("TF_VAR_endpoint", server.endpoint().replace("127.0.0.1", "localhost"));
        // Use the server as the proxy, to avoid a lookup of `000000000000.localhost`, which some resolvers do not know.
        run(command.env("HTTP_PROXY", server.endpoint()).env("NO_PROXY", "").env("no_proxy", ""))
    };
    tofu(&["init", &format!("-plugin-dir={}", bin.join("../plugins").display())]);
    tofu(&["apply", "-auto-approve"]);
    tofu(&["plan", "-detailed-exitcode"]);
    tofu(&["destroy", "-auto-approve"]);
}
