//! `cargo verify`: runs `cargo test` with the same arguments, but decides which tests run and summarizes the results (ADR 0110).
//!
//! - [`cargo`] builds the test executables, and finds out how to start them
//! - [`suite`] decides which tests belong to the size that the environment selects
//! - [`run`] runs one executable
//! - [`summary`] collects and prints the results

mod cargo;
mod run;
mod suite;
mod summary;

use std::io;
use std::process::ExitCode;
use std::time::Instant;

use crate::cargo::Executable;
use crate::run::{HeldOutput, Mode};
use crate::suite::{SIMULATOR, Size};
use crate::summary::Summary;

const HELP: &str = "\
Runs Cairn's tests, in one of three sizes (see docs/testing.md):

  cargo verify                the short suite: every crate, the simulator, and a few tests with real processes
  CAIRN_FULL=1 cargo verify   the full suite, which every change must pass
  CAIRN_LONG=1 cargo verify   the long suite; CAIRN_LONG also takes the name of one of its parts

The arguments are those of `cargo test`:
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.split_first() {
        Some((first, command)) if first == cargo::DESCRIBE => cargo::describe(command).map(|()| true),
        _ => verify(&arguments),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo verify: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the build and all tests succeeded.
fn verify(arguments: &[String]) -> io::Result<bool> {
    let has_option = |name: &str| arguments.iter().any(|argument| argument.split('=').next() == Some(name));
    let variable = |name| std::env::var(name).unwrap_or_default();
    let mut size = Size::from_variables(&variable("CAIRN_FULL"), &variable("CAIRN_LONG")).map_err(io::Error::other)?;
    // A user who names a suite wants all of it.
    if size == Size::Short && has_option("--test") {
        size = Size::Full;
    }
    let wants_help = has_option("--help") || has_option("-h");
    if wants_help {
        println!("{HELP}");
    }
    let started = Instant::now();
    let Some(executables) = cargo::build(arguments)? else { return Ok(false) };
    let build_time = started.elapsed();
    let expects_tests = !wants_help && !has_option("--no-run") && !has_option("--list");
    if expects_tests && !executables.is_empty() {
        println!(
            "\nCargo has only listed these executables; they run now. The tests cause warnings and errors on purpose.\n"
        );
    }
    let summary = run_all(&executables, size);
    if expects_tests {
        print!("\n{}", summary.text(size, build_time, started.elapsed() - build_time));
        return Ok(summary.is_success());
    }
    Ok(!summary.has_failure())
}

/// Runs the executables one after the other. Most of them leave the cores partly idle, so the simulator, which never waits,
/// runs beside them. It does not in the long suite, where some tests need an idle machine.
fn run_all(executables: &[Executable], size: Size) -> Summary {
    let may_overlap = executables.len() > 1 && !size.is_long();
    let (background, foreground): (Vec<_>, Vec<_>) =
        executables.iter().partition(|executable| may_overlap && executable.name == SIMULATOR);
    let held_output = HeldOutput::new();
    std::thread::scope(|scope| {
        let mode = Mode::Background(&held_output);
        let simulator = background.first().map(|simulator| scope.spawn(move || run::run(simulator, size, mode)));
        let mut summary = Summary::default();
        for executable in foreground {
            summary.add(run::run(executable, size, Mode::Foreground));
        }
        held_output.release();
        if let Some(simulator) = simulator {
            summary.add(simulator.join().expect("running an executable does not panic"));
        }
        summary
    })
}
