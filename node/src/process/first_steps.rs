//! The commands at the end of a banner, with which a new user stores a first object.

use std::path::{Path, PathBuf};

use cairn_admin_api::format::shell::quote;

/// The commands for another terminal, which may be in any directory. `dir` is the state directory of the server.
pub fn first_steps(dir: &Path, endpoint: &str) -> Vec<String> {
    let mut lines = Vec::new();
    // The hint is not a comment among the commands, because an interactive zsh executes comments.
    if find_on_path("aws").is_none() {
        lines.push("The next commands need aws-cli. You can install it with: pipx install awscli".to_owned());
    }
    let cairn = program();
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let dir = quote(&dir.to_string_lossy());
    lines.push("To store a first object and check its redundancy, run this in another terminal:".to_owned());
    lines.push(format!("eval \"$({cairn} env --dir {dir})\""));
    lines.push(format!("aws --endpoint-url {endpoint} s3 mb s3://stones"));
    lines.push(format!("echo hello | aws --endpoint-url {endpoint} s3 cp - s3://stones/hello.txt"));
    lines.push(format!("{cairn} status --dir {dir}"));
    lines
}

/// The shell word that runs this program. After `cargo dev`, it is not on the `PATH`.
fn program() -> String {
    let Ok(program) = std::env::current_exe().and_then(|path| path.canonicalize()) else { return "cairn".to_owned() };
    if find_on_path("cairn").is_some_and(|path| path.canonicalize().is_ok_and(|path| path == program)) {
        return "cairn".to_owned();
    }
    quote(&program.to_string_lossy())
}

fn find_on_path(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(|path| path.is_file())
}
