//! A real MinIO server, as the source of a migration or the destination of replication.

use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_node::config::credentials::Credentials;
use tempfile::TempDir;

use crate::{S3, skip};

/// Generous, because the test machine may be heavily loaded.
const START_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub struct MinioOptions {
    /// One directory, or a pattern such as `/disk{1...4}` per pool. Relative paths are in a temporary directory.
    pub pools: Vec<PathBuf>,
    pub env: Vec<(&'static str, &'static str)>,
    /// MinIO accepts SSE-C only over TLS.
    pub has_tls: bool,
}

/// A MinIO server. Dropping it kills the process and removes its temporary directory.
#[derive(Debug)]
pub struct Minio {
    child: Option<Child>,
    address: SocketAddr,
    home: TempDir,
    options: MinioOptions,
    certificate: Option<String>,
}

impl Minio {
    pub const ACCESS_KEY: &str = "minio-root";
    pub const SECRET_KEY: &str = "minio-root-secret";

    /// Starts a server and waits until it serves. Returns `None`, and reports the test as skipped, if MinIO is not installed.
    pub fn start() -> Option<Self> {
        Self::start_with(MinioOptions { pools: vec!["data".into()], ..MinioOptions::default() })
    }

    pub fn start_with(options: MinioOptions) -> Option<Self> {
        if Command::new("minio").arg("--version").output().is_err() {
            skip("`minio` is not on PATH; install `minio-server` from conda-forge, as .ci/run does");
            return None;
        }
        // With a loopback address of its own, no other test can take the server's port while it is down.
        let [b, c, d, ..] = RandomState::new().hash_one(()).to_le_bytes();
        let listener = TcpListener::bind((Ipv4Addr::new(127, b.clamp(1, 254), c, d), 0));
        let address = listener.and_then(|listener| listener.local_addr()).expect("loopback has a free port");
        let home = tempfile::tempdir().expect("a temporary directory");
        let certificate = options.has_tls.then(|| {
            let issued = rcgen::generate_simple_self_signed([address.ip().to_string()]).expect("a valid name");
            let certs = home.path().join("certs");
            std::fs::create_dir(&certs).expect("the directory is new");
            for (name, pem) in [("public.crt", issued.cert.pem()), ("private.key", issued.signing_key.serialize_pem())]
            {
                std::fs::write(certs.join(name), pem).expect("the directory is writable");
            }
            issued.cert.pem()
        });
        let mut minio = Self { child: None, address, home, options, certificate };
        minio.restart();
        Some(minio)
    }

    /// A URL such as `http://127.1.2.3:9000`.
    pub fn endpoint(&self) -> String {
        format!("{}://{}", if self.options.has_tls { "https" } else { "http" }, self.address)
    }

    pub fn credentials(&self) -> Credentials {
        Credentials { access_key: Self::ACCESS_KEY.to_owned(), secret_key: Self::SECRET_KEY.to_owned() }
    }

    pub fn s3(&self) -> S3 {
        let s3 = S3::new(&self.endpoint(), self.credentials());
        match &self.certificate {
            Some(certificate) => s3.trusting(certificate),
            None => s3,
        }
    }

    /// An `mc` command in which the alias `minio` is this server.
    pub fn mc(&self) -> Command {
        let alias = self.endpoint().replace("//", &format!("//{}:{}@", Self::ACCESS_KEY, Self::SECRET_KEY));
        let mut command = Command::new("mc");
        command.env("MC_HOST_minio", alias).env("MC_CONFIG_DIR", self.home.path().join("mc"));
        command.args(self.options.has_tls.then_some("--insecure"));
        command
    }

    /// Sends SIGKILL and waits for the process to exit. Does nothing if the server is down.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).expect("the child has not been waited for");
        }
    }

    /// Kills the server if it runs, starts it with the same address and data, and waits until it serves.
    pub fn restart(&mut self) {
        self.kill();
        let mut command = Command::new("minio");
        command.args(["server", "--address", &self.address.to_string(), "--certs-dir", "certs"]);
        command.args(&self.options.pools).envs(self.options.env.iter().copied());
        command.envs([("MINIO_ROOT_USER", Self::ACCESS_KEY), ("MINIO_ROOT_PASSWORD", Self::SECRET_KEY)]);
        // `MINIO_CI_CD` allows data on the root filesystem, and makes the buffers small.
        command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off"), ("MINIO_CI_CD", "1")]);
        let (output, pipe) = std::io::pipe().expect("a pipe");
        command.current_dir(self.home.path()).stdin(Stdio::null());
        command.stdout(pipe.try_clone().expect("a pipe")).stderr(pipe);
        self.child = Some(command.spawn().expect("MinIO starts"));
        drop(command);
        let (sender, receiver) = mpsc::channel();
        // Drain the pipe so that the server never blocks on it. The receiver is gone once the server is up.
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.for_each(|line| drop(sender.send(line))));
        let (started, mut printed) = (Instant::now(), String::new());
        while !printed.contains("API: ") {
            match receiver.recv_timeout(START_TIMEOUT) {
                Ok(line) => printed.extend([&line, "\n"]),
                Err(error) => panic!("MinIO did not come up: {error}; it printed:\n{printed}"),
            }
        }
        // Wait until MinIO is ready, because it loads users and bucket metadata in the background.
        while !self.is_ready() {
            assert!(started.elapsed() < START_TIMEOUT, "MinIO is not ready; it printed:\n{printed}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Uses a thread of its own, because the caller may be inside a runtime.
    fn is_ready(&self) -> bool {
        let s3 = self.s3();
        let probe = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime
                .block_on(async { tokio::time::timeout(START_TIMEOUT, s3.get_unsigned("/minio/health/cluster")).await })
        });
        probe.join().expect("the probe does not panic").is_ok_and(|response| response.is_success())
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.kill();
    }
}
