//! An S3 server on loopback: SeaweedFS, whose `weed` must be on the PATH.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::Running;

const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];
const FLAGS: &str = "server -s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
    -master.volumeSizeLimitMB=64 -volume.max=30 -s3.port.iceberg=0 -filer.localSocket=filer.sock -s3.localSocket=s3.sock";
const CREDENTIALS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "test-key"),
    ("AWS_SECRET_ACCESS_KEY", "test-secret"),
];

/// Has the bucket `backups`.
pub struct Seaweed {
    /// HTTP and gRPC port of each of [`SERVERS`].
    ports: [[u16; 2]; 4],
    _process: Running,
    _dir: TempDir,
}

impl Seaweed {
    pub async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let ports = SERVERS
            .map(|_| [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()))
            .map(|pair| pair.map(|listener| listener.local_addr().unwrap().port()));
        let mut command = Command::new("weed");
        command
            .args(FLAGS.split_whitespace())
            .envs(CREDENTIALS)
            .env("TMPDIR", dir.path())
            .current_dir(&dir);
        for (server, [http, grpc]) in SERVERS.iter().zip(ports) {
            command.args([
                format!("-{server}.port={http}"),
                format!("-{server}.port.grpc={grpc}"),
            ]);
        }
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let [.., [filer, _], [s3, _]] = ports;
        let is_ready = async || {
            request("GET", s3, "/status").is_some()
                && request("POST", filer, "/buckets/backups/").is_some()
        };
        let process = Running(Some(child.expect("`weed` is on the PATH")));
        Self {
            ports,
            _process: process.until("SeaweedFS serves", is_ready).await,
            _dir: dir,
        }
    }

    /// What a client needs.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        let mut env = Vec::from(CREDENTIALS.map(|(name, value)| (name, value.to_owned())));
        env.push((
            "AWS_ENDPOINT_URL",
            format!("http://127.0.0.1:{}", self.ports[3][0]),
        ));
        env
    }

    pub fn has_chunk(&self, prefix: &str) -> bool {
        request(
            "GET",
            self.ports[2][0],
            &format!("/buckets/backups/{prefix}/"),
        )
        .is_some_and(|listing| listing.contains(".batches"))
    }
}

impl Drop for Seaweed {
    /// No flag moves these sockets.
    fn drop(&mut self) {
        for (server, [_, port]) in SERVERS.iter().zip(self.ports) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{port}.sock"));
        }
    }
}

/// The body of a successful response.
fn request(method: &str, port: u16, path: &str) -> Option<String> {
    let output = Command::new("curl")
        .args([
            "-sf",
            "--noproxy",
            "127.0.0.1",
            "-m",
            "10",
            "-X",
            method,
            "-H",
            "Accept: application/json",
        ])
        .arg(format!("http://127.0.0.1:{port}{path}"))
        .output()
        .expect("`curl` is on the PATH");
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
