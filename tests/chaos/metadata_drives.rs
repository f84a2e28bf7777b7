//! `--metadata-drives`: adding, losing and removing them, in both layouts, and directories that are refused.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::cluster::Cluster;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{S3, Seed};
use serde_json::Value;

use crate::recover::{FAST_BACKUPS, body};
use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy, long};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Three data drives, whose geometry needs two copies of the metadata.
struct Machine {
    home: tempfile::TempDir,
    drives: Vec<PathBuf>,
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        Self { drives: (1..=3).map(|number| home.path().join(format!("disk-{number}"))).collect(), home }
    }

    fn flash(&self, number: usize) -> PathBuf {
        self.home.path().join(format!("flash-{number}"))
    }

    /// Configures a server with the first `flash` metadata drives, and with a small memtable.
    fn launch(&self, flash: usize) -> Launch {
        let paths: Vec<String> = (1..=flash).map(|number| self.flash(number).display().to_string()).collect();
        let launch = Launch::server(CAIRN, &self.home.path().join("state"), &self.drives);
        launch.env("CAIRN_MEMORY", "512MiB").env("CAIRN_METADATA_DRIVES", &paths.join(","))
    }

    fn runs_on_data_drives(&self) -> usize {
        self.drives.iter().map(|drive| files(&drive.join("runs"))).sum()
    }
}

/// Counts the files in `dir`, except the `closed-` and `applied-` markers. Every data drive has the marker of a clean shutdown.
fn files(dir: &Path) -> usize {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| !["closed-", "applied-"].iter().any(|kind| name.to_string_lossy().starts_with(kind))).count()
}

fn status(server: &Server) -> Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default()
}

fn wait_for(server: &Server, what: &str, holds: impl Fn(&Value) -> bool) {
    let started = Instant::now();
    loop {
        let location = &status(server)["nodes"][0]["metadata"];
        if !location.is_null() && holds(location) {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}: {location}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn is_settled(location: &Value, layout: &str) -> bool {
    let cached_runs = if layout == "cached" { &location["runs"] } else { &Value::from(0) };
    location["layout"] == layout && location["moving"] == false && location["cached_runs"] == *cached_runs
}

/// Writes inline objects until some of the rows are in a run.
pub async fn write_until_flushed(server: &Server) {
    let s3 = server.s3();
    for number in 0..3000 {
        if number % 25 == 0 && status(server)["metadata"]["checkpoint_index"].as_u64() > Some(0) {
            return;
        }
        s3.put("inline", &format!("{number}"), Bytes::from(vec![number as u8; 60_000])).await.ok();
    }
    panic!("no run was flushed");
}

async fn start_with_rows(launch: Launch, model: &mut Model) -> Server {
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().make_bucket("inline").await.ok();
    model.write(&server.s3(), &mut Seed::take("metadata drives").generator(), 4, 20).await;
    write_until_flushed(&server).await;
    server
}

fn add(server: &Server, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let (output, code) = server.cli(&["drive", "add", dir.to_str().unwrap()]);
    assert_eq!(code, 0, "{output}");
}

fn assert_refused(launch: &Launch, words: &str) {
    let (exit, output) = launch.start_expecting_failure();
    assert!(!exit.success() && output.contains(words), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_drive_can_be_deleted_at_any_time() {
    let (machine, mut model) = (Machine::new(), Model::default());
    let flash = machine.flash(1);
    let server = start_with_rows(machine.launch(1), &mut model).await;
    assert!(files(&flash.join("cache")) > 0 && files(&flash.join("log")) == 0 && !flash.join("chunks").exists());
    assert_eq!(status(&server)["drives"].as_array().unwrap().len(), 3);
    for command in [&["status", "--verbose"][..], &["doctor"]] {
        let output = server.cli(command).0;
        assert!(output.contains("2 copies on data drives, which commits still wait for"), "{output}");
    }

    destroy(&flash);
    model.verify(&server.s3()).await;
    server.kill();
    let server = machine.launch(1).start();
    model.verify(&server.s3()).await;
    assert!(!flash.exists(), "it may be an unmounted disk");
    assert!(server.cli(&["status"]).0.contains("flash-1: the directory does not exist"));
    add(&server, &flash);
    wait_for(&server, "the cache is filled", |location| is_settled(location, "cached"));
    assert!(files(&flash.join("cache")) > 0);
    server.stop();

    let swapped = |drives: &[PathBuf], metadata: &Path| {
        let launch = Launch { drives: Some(drives.to_vec()), ..machine.launch(0) };
        launch.args(&["--metadata-drives", metadata.to_str().unwrap()])
    };
    assert_refused(&swapped(&machine.drives[..2], &machine.drives[2]), "disk-3 is a data drive");
    let with_flash = [&machine.drives[..], std::slice::from_ref(&flash)].concat();
    assert_refused(&swapped(&with_flash, &machine.flash(2)), "flash-1 is a metadata drive");
    let other = Machine::new();
    other.launch(1).start().stop();
    assert_refused(&swapped(&machine.drives, &other.flash(1)), "flash-1 belongs to");

    // A metadata drive that serves only as a cache can simply be left out at the next start.
    model.verify(&machine.launch(0).start().s3()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_moves_to_its_drives_survives_their_loss_and_moves_back() {
    let (machine, mut model) = (Machine::new(), Model::default());
    let mut generator = Seed::take("writes during moves").generator();
    start_with_rows(machine.launch(0), &mut model).await.stop();

    let server = machine.launch(3).start();
    (1..=3).for_each(|number| add(&server, &machine.flash(number)));
    model.write(&server.s3(), &mut generator, 4, 10).await;
    wait_for(&server, "it has moved", |location| {
        is_settled(location, "metadata_drives") && machine.runs_on_data_drives() == 0
    });
    server.kill();
    assert_refused(&machine.launch(0), "--metadata-cache-only");

    // With a spare metadata drive, the loss of one needs no operator.
    let server = machine.launch(3).start();
    assert!(status(&server)["nodes"][0]["metadata"]["log_paths"].to_string().matches("flash-").count() == 3);
    destroy(machine.flash(1));
    wait_for(&server, "the others have all copies", |location| {
        let [second, third] = [2, 3].map(|number| files(&machine.flash(number).join("runs")));
        location["log_paths"].as_array().unwrap().len() == 2 && second > 0 && second == third
    });
    model.write(&server.s3(), &mut generator, 4, 10).await;
    assert_eq!(status(&server)["metadata"]["survives_drives"], 1);
    let second = status(&server)["nodes"][0]["metadata"]["metadata_drives"][1]["id"].clone();
    server.kill();

    // With no spare left and auto-heal off, the server serves reads until the drive is declared lost.
    destroy(machine.flash(2));
    let server = machine.launch(3).args(&["--auto-heal=false"]).start();
    model.verify(&server.s3()).await;
    let remedy = format!("`--without {}`", second.as_str().unwrap());
    for command in ["status", "doctor"] {
        let output = server.cli(&[command]).0;
        assert!(output.matches(&remedy).count() == 1 && !output.contains("Wait for repair"), "{output}");
    }
    server.stop();
    let server = machine.launch(3).args(&["--without", second.as_str().unwrap()]).start();
    model.write(&server.s3(), &mut generator, 4, 10).await;
    wait_for(&server, "it is back on the data drives", |location| is_settled(location, "cached"));
    if long() {
        add(&server, &machine.flash(1));
        wait_for(&server, "it has moved again", |location| is_settled(location, "metadata_drives"));
        server.stop();
        let server = machine.launch(3).args(&["--metadata-cache-only"]).start();
        wait_for(&server, "it is only a cache", |location| is_settled(location, "cached"));
        server.kill();
    } else {
        server.kill();
    }
    destroy(&machine.drives[0]);
    model.verify(&machine.launch(0).start().s3()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_log_on_the_data_drives_is_not_used_when_all_metadata_drives_are_lost() {
    let machine = Machine::new();
    let launch = || machine.launch(2).args(FAST_BACKUPS);
    let server = launch().start();
    wait_for(&server, "it has moved", |location| is_settled(location, "metadata_drives"));
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().put(BUCKET, "kept", body(1)).await.ok();
    assert_eq!(server.cli(&["backup", "status", "--wait"]).1, 0);
    let log_drives = status(&server)["metadata"]["log_drives"].clone();
    let ids: Vec<&str> = log_drives.as_array().unwrap().iter().map(|id| id.as_str().unwrap()).collect();
    let ids = ids.join(",");
    server.kill();
    let assert_all_refused = || {
        for args in [&[][..], &["--without", &ids], &["--without", &ids, "--accept-loss"]] {
            assert_refused(&launch().args(args), "cairn recover --scan");
        }
    };

    let flash = [1, 2].map(|number| machine.flash(number));
    flash.iter().for_each(|dir| fs::rename(dir, dir.with_extension("away")).unwrap());
    assert_all_refused();
    flash.iter().for_each(|dir| fs::rename(dir.with_extension("away"), dir).unwrap());
    let server = launch().start();
    assert_eq!(server.s3().get(BUCKET, "kept").await.ok(), body(1));
    server.kill();

    // Delete the log files of the metadata drives, so that these drives look newly formatted.
    for file in flash.iter().flat_map(|dir| fs::read_dir(dir.join("log")).unwrap()) {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert_all_refused();
    let mut scan = std::process::Command::new(CAIRN);
    scan.args(["recover", "--yes", "--state"]).arg(machine.home.path().join("state"));
    let scan = scan.arg("--scan").args(&machine.drives).output().unwrap();
    let output = String::from_utf8_lossy(&[scan.stdout, scan.stderr].concat()).into_owned();
    assert!(scan.status.success() && output.contains("--metadata-drives"), "{output}");
    let server = machine.launch(0).start();
    assert_eq!(server.s3().get(BUCKET, "kept").await.ok(), body(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_node_that_loses_its_metadata_drives_rejoins() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let (mut generator, mut model) = (Seed::take("metadata drives of a node").generator(), Model::default());
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let gateway: S3 = cluster.s3(&nodes[0]);
    gateway.make_bucket(BUCKET).await.ok();
    let flash = ["flash-1", "flash-2"].map(|name| home.path().join(name));
    cluster.configure(&nodes[2], |config| config.metadata_drives = flash.to_vec());
    cluster.terminate(&nodes[2]);
    let node = cluster.restart(&nodes[2]);
    for dir in &flash {
        fs::create_dir(dir).unwrap();
        assert_eq!(cluster.cli_on(&node, &["drive", "add", dir.to_str().unwrap()]).1, 0);
    }
    let has_layout = |status: &Value, layout: &str| {
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.any(|node| node["is_voter"] == true && is_settled(&node["metadata"], layout))
    };
    cluster.wait_until("the metadata has moved", TIMEOUT, |status| has_layout(status, "metadata_drives"));
    model.write(&gateway, &mut generator, 4, 40).await;
    cluster.kill(&node);
    destroy(&flash[0]);
    let node = cluster.restart(&node);
    cluster.wait_until("the node votes again", TIMEOUT, |status| has_layout(status, "cached"));
    model.verify(&cluster.s3(&node)).await;
}
