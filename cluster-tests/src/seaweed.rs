//! An S3 server on loopback: SeaweedFS, whose `weed` must be on the PATH.

use imprint_corpus::eventually;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::cluster::{binary, signal};

pub const BUCKET: &str = "backups";
pub const KEY_ID: &str = "test-key";
pub const SECRET: &str = "test-secret";

const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];
const FLAGS: &str = "server -s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
    -s3.port.iceberg=0 -filer.localSocket=filer.sock -s3.localSocket=s3.sock \
    -s3.cert.file=tls/node-1.crt -s3.key.file=tls/node-1.key";
const CREDENTIALS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", SECRET),
];

/// Serves [`BUCKET`] over HTTP, and over HTTPS with a CA of its own.
pub struct Seaweed {
    /// HTTP and gRPC port of each of [`SERVERS`].
    ports: [[u16; 2]; 4],
    https_port: u16,
    process: Child,
    dir: TempDir,
}

impl Seaweed {
    pub async fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        output(
            Command::new(binary())
                .args(["tls", "init"])
                .arg(dir.path().join("tls")),
        )
        .expect("certificates");
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = |listener: TcpListener| listener.local_addr().expect("bound").port();
        let (listeners, https) = (SERVERS.map(|_| [listen(), listen()]), listen());
        let (ports, https_port) = (listeners.map(|pair| pair.map(port)), port(https));
        let mut command = Command::new("weed");
        command
            .args(FLAGS.split_whitespace())
            .arg(format!("-s3.port.https={https_port}"))
            .envs(CREDENTIALS)
            // One volume is enough.
            .env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1")
            .env("TMPDIR", dir.path())
            .current_dir(&dir);
        for (server, [http, grpc]) in SERVERS.iter().zip(ports) {
            command.args([
                format!("-{server}.port={http}"),
                format!("-{server}.port.grpc={grpc}"),
            ]);
        }
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let mut server = Self {
            ports,
            https_port,
            process: process.expect("`weed` is on the PATH"),
            dir,
        };
        eventually!("SeaweedFS serves", {
            let status = server.process.try_wait().expect("a child process");
            assert_eq!(status, None, "`weed` has ended");
            output(
                server
                    .curl()
                    .args(["-m", "10", "-X", "PUT", &server.url("")]),
            )
            .is_some()
        })
        .await;
        // The first write creates a volume. After that, writes wait until the master has led for 15 s.
        let first = server.url("/first");
        let put = [
            "-m",
            "20",
            "-X",
            "PUT",
            "-H",
            "Content-Type: text/plain",
            "-d",
            "x",
            &first,
        ];
        for _ in 0..2 {
            eventually!(
                "SeaweedFS stores",
                output(server.curl().args(put)).is_some()
            )
            .await;
        }
        output(server.curl().args(["-X", "DELETE", &first])).expect("it exists");
        server
    }

    /// What a command needs for HTTP.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        let mut env = Vec::from(CREDENTIALS.map(|(name, value)| (name, value.to_owned())));
        env.push(("AWS_ENDPOINT_URL", self.http_endpoint()));
        env
    }

    pub fn http_endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[3][0])
    }

    pub fn https_port(&self) -> u16 {
        self.https_port
    }

    pub fn https_endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.https_port)
    }

    pub fn ca_file(&self) -> PathBuf {
        self.dir().join("tls/ca.crt")
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The names of the objects that start with `prefix`.
    pub fn objects(&self, prefix: &str) -> Vec<String> {
        let url = format!("{}?list-type=2", self.url(""));
        let listing = output(self.curl().args(["-m", "30", &url])).expect("a listing");
        assert!(listing.contains("<IsTruncated>false<"), "{listing}");
        let keys = listing.split("<Key>").skip(1);
        keys.filter_map(|rest| Some(rest.split_once("</Key>")?.0))
            .filter(|key| key.starts_with(prefix) && !key.ends_with('/'))
            .map(str::to_owned)
            .collect()
    }

    /// Downloads the objects one after the other, over one HTTPS connection. Returns their bytes in all.
    pub fn download(&self, names: &[String]) -> u64 {
        let mut curl = self.curl();
        curl.args(["--fail-early", "-w", "%{size_download}\n"]);
        for name in names {
            curl.args(["-o", "/dev/null", &self.url(&format!("/{name}"))]);
        }
        let sizes = output(&mut curl).expect("the objects exist");
        let bytes = |line: &str| line.parse::<u64>().expect("a size");
        sizes.lines().map(bytes).sum()
    }

    /// The bytes per second of a download through `endpoint`, which ends after 4 s.
    pub fn download_rate(&self, endpoint: &str, name: &str) -> f64 {
        let mut curl = self.curl();
        curl.args(["-m", "4", "-o", "/dev/null", "-w", "%{speed_download}"]);
        let output = curl
            .arg(format!("{endpoint}/{BUCKET}/{name}"))
            .output()
            .expect("curl runs");
        String::from_utf8_lossy(&output.stdout)
            .parse()
            .expect("a rate")
    }

    /// `name` may have a range of curl's, such as `[1-9]`.
    pub fn upload(&self, file: &Path, name: &str) {
        let (body, url) = (
            format!("@{}", file.display()),
            self.url(&format!("/{name}")),
        );
        let put = [
            "-X",
            "PUT",
            "-H",
            "Content-Type: text/plain",
            "--data-binary",
            &body,
            &url,
        ];
        output(self.curl().args(put)).expect("the server stores it");
    }

    /// `STOP` makes every request hang, until `CONT`.
    pub fn signal(&self, name: &str) {
        signal(&self.process, name);
    }

    fn url(&self, path: &str) -> String {
        format!("{}/{BUCKET}{path}", self.https_endpoint())
    }

    fn curl(&self) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--http1.1", "--noproxy", "127.0.0.1"])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["--user", &format!("{KEY_ID}:{SECRET}"), "--cacert"])
            .arg(self.ca_file());
        curl
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // No flag moves these sockets.
        for (server, [_, port]) in SERVERS.iter().zip(self.ports) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{port}.sock"));
        }
    }
}

/// The stdout of a command that succeeds.
fn output(command: &mut Command) -> Option<String> {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{:?}: {error}", command.get_program()));
    let text = || String::from_utf8_lossy(&output.stdout).into_owned();
    output.status.success().then(text)
}
