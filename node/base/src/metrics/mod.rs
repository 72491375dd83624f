//! Prometheus metrics. Each node has its own registry, so several can share a process; only memory, open files, lost
//! log lines and rejected envelopes are process-wide.
//!
//! Counters are updated where the event happens. Gauges that mirror state are read at scrape time by `tasks::collect`.

mod envelopes;
pub mod latency;
mod lost_lines;
#[cfg(target_os = "linux")]
mod process;
mod rpc;
pub mod scrape;
pub mod traffic;

pub use rpc::RpcCollector;

use latency::Latency;
use parking_lot::RwLock;
use prometheus_client::{
    collector::Collector,
    encoding::{EncodeLabelSet, prometheus_text},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram, info::Info},
    registry::{Metric, Registry},
};
use std::{sync::Arc, time::Duration};

/// `Content-Type` of the page.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Call {
    method: String,
    code: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Operation {
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Refusal {
    reason: &'static str,
}

/// Why a partition's start moved up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimCause {
    Retention,
    Request,
}

impl TrimCause {
    const fn label(self) -> &'static str {
        match self {
            Self::Retention => "retention",
            Self::Request => "request",
        }
    }
}

/// The streams of the log service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    Send,
    Subscribe,
    Poll,
}

impl StreamKind {
    const fn label(self) -> Stream {
        let kind = match self {
            Self::Send => "send",
            Self::Subscribe => "subscribe",
            Self::Poll => "poll",
        };
        Stream { kind }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Stream {
    kind: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Trim {
    cause: &'static str,
}

/// A histogram without its own type of constructor.
type Latencies = Family<Call, Histogram, fn() -> Histogram>;

fn latency_buckets() -> Histogram {
    Histogram::new(latency::bounds())
}

/// Registers metrics and returns their handles.
struct Registrar(Registry);

impl Registrar {
    fn add<M: Metric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        self.add_with(name, help, M::default())
    }

    fn add_with<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.0.register(name, help, metric.clone());
        metric
    }
}

/// The counters of one node.
pub struct Metrics {
    registry: RwLock<Registry>,
    appends: Counter,
    pub append_bytes: Counter,
    pub append_messages: Counter,
    repeated_batches: Counter,
    refused_producers: Family<Refusal, Counter>,
    polls: Counter,
    pub poll_bytes: Counter,
    pub filler_bytes: Counter,
    latencies: Latencies,
    forwarded: Family<Operation, Counter>,
    refused: Family<Refusal, Counter>,
    trims: Family<Trim, Counter>,
    trimmed_segments: Family<Trim, Counter>,
    trimmed_bytes: Family<Trim, Counter>,
    calls_in_flight: Gauge,
    streams: Family<Stream, Gauge>,
    slow_readers: Counter,
    connections: Gauge,
    pub commits: Latency,
    pub syncs: Latency,
    pub runtime_delay: Latency,
    slow_disk: Counter,
    errors: Family<Refusal, Counter>,
    pub traffic: traffic::Traffic,
}

impl Metrics {
    pub fn new(version: &str) -> Arc<Self> {
        let mut registry = Registrar(Registry::with_prefix("imprint"));
        let build = Info::new(vec![("version", version.to_string())]);
        registry.0.register("build", "Version of the binary", build);
        let metrics = Self {
            appends: registry.add("appends", "Batches appended by this node as leader"),
            append_bytes: registry.add("append_bytes", "Bytes appended by this node as leader"),
            append_messages: registry.add(
                "append_messages",
                "Messages appended by this node as leader",
            ),
            repeated_batches: registry.add(
                "repeated_batches",
                "Duplicate batches of idempotent producers, acknowledged without being appended again",
            ),
            polls: registry.add("polls", "Polls served by a replica on this node"),
            poll_bytes: registry.add("poll_bytes", "Bytes of batches in poll responses"),
            filler_bytes: registry.add("poll_filler_bytes", "Bytes sent in place of compacted offsets, to consumers that cannot read gaps"),
            latencies: registry.add_with(
                "call_duration_seconds",
                "Latency of gRPC requests, by method and code",
                Latencies::new_with_constructor(latency_buckets),
            ),
            forwarded: registry.add(
                "forwarded_calls",
                "Requests forwarded to another node, by operation",
            ),
            refused: registry.add(
                "refused",
                "Connections and requests rejected before processing, by reason",
            ),
            refused_producers: registry.add(
                "refused_producer_batches",
                "Batches rejected for their producer's sequence or epoch, by reason",
            ),
            errors: registry.add("errors", "Requests and streams that failed, by reason"),
            trims: registry.add(
                "trims",
                "Times this node as leader advanced a log start offset, by cause",
            ),
            trimmed_segments: registry.add(
                "trimmed_segments",
                "Segments deleted by trims, per replica",
            ),
            trimmed_bytes: registry.add("trimmed_bytes", "Bytes deleted by trims, per replica"),
            calls_in_flight: registry.add("calls_in_flight", "gRPC requests in flight"),
            streams: registry.add("streams", "Open streams of the log service, by kind"),
            slow_readers: registry.add(
                "slow_readers",
                "Streams closed because the client stopped reading",
            ),
            commits: registry.add(
                "commit_seconds",
                "Latency of produced batches on their leader, from proposal to commit, in all protocols",
            ),
            syncs: registry.add("sync_seconds", "Latency of file and directory syncs"),
            runtime_delay: registry.add(
                "runtime_delay_seconds",
                "How long a task that is ready waits to run, sampled four times a second",
            ),
            slow_disk: registry.add(
                "slow_disk_episodes",
                "Leadership transfers caused by a slow write or sync",
            ),
            connections: registry.add("client_connections", "Open client connections"),
            traffic: traffic::Traffic::default(),
            registry: RwLock::new(registry.0),
        };
        metrics.add_collector(Box::new(envelopes::RefusedEnvelopes));
        metrics.add_collector(Box::new(lost_lines::LostLines));
        Arc::new(metrics)
    }

    /// Adds gauges that are read when the page is asked for.
    pub fn add_collector(&self, collector: Box<dyn Collector>) {
        self.registry.write().register_collector(collector);
    }

    pub fn appended(&self, bytes: u64, messages: u32) {
        self.appends.inc();
        self.append_bytes.inc_by(bytes);
        self.append_messages.inc_by(u64::from(messages));
    }

    /// A batch was found stored.
    pub fn repeated(&self) {
        self.repeated_batches.inc();
    }

    pub fn refused_producer(&self, reason: &'static str) {
        let refusal = Refusal { reason };
        self.refused_producers.get_or_create(&refusal).inc();
    }

    pub fn polled(&self, bytes: u64) {
        self.polls.inc();
        self.poll_bytes.inc_by(bytes);
    }

    pub fn forwarded(&self, operation: &'static str) {
        let operation = Operation { operation };
        self.forwarded.get_or_create(&operation).inc();
    }

    /// A client is told of a failure.
    pub fn error(&self, reason: &'static str) {
        self.errors.get_or_create(&Refusal { reason }).inc();
    }

    pub fn refused(&self, reason: &'static str) {
        self.refused.get_or_create(&Refusal { reason }).inc();
    }

    /// A partition's start moved up past so many segments.
    pub fn trimmed(&self, cause: TrimCause, segments: u64, bytes: u64) {
        let trim = Trim {
            cause: cause.label(),
        };
        self.trims.get_or_create(&trim).inc();
        self.trimmed_segments.get_or_create(&trim).inc_by(segments);
        self.trimmed_bytes.get_or_create(&trim).inc_by(bytes);
    }

    pub fn call_started(&self) {
        self.calls_in_flight.inc();
    }

    pub fn call_ended(&self) {
        self.calls_in_flight.dec();
    }

    pub fn stream_opened(&self, kind: StreamKind) {
        self.streams.get_or_create(&kind.label()).inc();
    }

    pub fn stream_closed(&self, kind: StreamKind) {
        self.streams.get_or_create(&kind.label()).dec();
    }

    /// A stream ends because its client takes nothing.
    pub fn slow_reader(&self) {
        self.slow_readers.inc();
    }

    pub fn open_connections(&self) -> usize {
        self.connections.get().try_into().unwrap_or(0)
    }

    pub fn open_streams(&self, kind: StreamKind) -> usize {
        let open = self.streams.get(&kind.label()).map(|gauge| gauge.get());
        open.unwrap_or(0).try_into().unwrap_or(0)
    }

    pub fn open_calls(&self) -> usize {
        self.calls_in_flight.get().try_into().unwrap_or(0)
    }

    pub fn connection_opened(&self) {
        self.connections.inc();
    }

    /// A sync returned.
    pub fn synced(&self, took: Duration) {
        self.syncs.observe(took);
    }

    pub fn slow_disk(&self) {
        self.slow_disk.inc();
    }

    pub fn connection_closed(&self) {
        self.connections.dec();
    }

    /// A call that was answered. `method` is bounded by the caller to those that exist.
    pub fn answered(&self, method: &str, code: &str, took: Duration) {
        self.latency_of(method, code).observe(took.as_secs_f64());
    }

    pub fn latency_of(&self, method: &str, code: &str) -> Histogram {
        let call = Call {
            method: method.to_string(),
            code: code.to_string(),
        };
        self.latencies.get_or_create(&call).clone()
    }

    /// The page for a scraper.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut page = String::new();
        #[cfg(target_os = "linux")]
        process::encode(&mut page)?;
        prometheus_text::encode(&mut page, &self.registry.read())?;
        Ok(page)
    }
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::users::UserRecord;

    #[test]
    fn the_page_shows_what_was_counted() {
        let metrics = Metrics::new("1.2.3");
        metrics.appended(300, 2);
        metrics.polled(300);
        metrics.forwarded("send");
        metrics.answered(
            "/imprint.v1.LogService/Send",
            "OK",
            Duration::from_millis(3),
        );
        let page = metrics.encode().expect("page");
        for line in [
            "imprint_build_info{version=\"1.2.3\"} 1",
            "imprint_appends_total 1",
            "imprint_append_bytes_total 300",
            "imprint_append_messages_total 2",
            "imprint_poll_bytes_total 300",
            "imprint_forwarded_calls_total{operation=\"send\"} 1",
        ] {
            assert!(page.contains(line), "{line} is not in\n{page}");
        }
        let counted = "imprint_call_duration_seconds_count{method=\"/imprint.v1.LogService/Send\",code=\"OK\"} 1";
        assert!(page.contains(counted), "{page}");
    }

    #[test]
    fn refused_envelopes_are_on_the_page_by_rule() {
        let metrics = Metrics::new("1.2.3");
        let count = |rule: &str| {
            let page = metrics.encode().expect("page");
            let name = format!("imprint_envelopes_refused_total{{rule=\"{rule}\"}} ");
            let mut lines = page.lines();
            let value = lines
                .find_map(|line| line.strip_prefix(&name))
                .expect("a line");
            value.parse::<u64>().expect("a number")
        };
        let before = count("header");
        let read = imprint_proto::envelope::decode::<UserRecord>(bytes::Bytes::new());
        assert!(read.is_err());
        // Other tests of this process may be refused envelopes meanwhile.
        assert!(count("header") > before);
        for rule in imprint_proto::envelope::Rule::ALL {
            count(rule.label());
        }
    }
}
