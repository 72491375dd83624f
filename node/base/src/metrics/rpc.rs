//! Metrics of the internal RPC transport, by peer and method, read at scrape time.
//!
//! Only methods that were used have series, which keeps cardinality below peers times methods times phases.

use crate::metrics::scrape::{counters, gauges};
use imprint_raft::rpc::stats::{MethodStats, PeerStats, ServedStats, ServerStats};
use imprint_raft::rpc::{Class, PeerTable, Phase, RpcPeer, Sickness};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use std::{
    fmt,
    sync::{Arc, Weak},
};

/// Reads the transport's counters.
pub struct RpcCollector {
    /// Weak: the registry must not keep connections open.
    peers: Weak<PeerTable>,
}

impl RpcCollector {
    pub fn new(peers: &Arc<PeerTable>) -> Self {
        Self {
            peers: Arc::downgrade(peers),
        }
    }
}

impl fmt::Debug for RpcCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcCollector").finish_non_exhaustive()
    }
}

type Labels = Vec<(&'static str, String)>;
type Rows<V> = Vec<(Labels, V)>;

/// Name, help, and how to read one counter of a `T`.
type Read<T> = (&'static str, &'static str, fn(&T) -> u64);

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

fn in_seconds(rows: Rows<u64>) -> impl Iterator<Item = (Labels, f64)> {
    rows.into_iter()
        .map(|(labels, micros)| (labels, seconds(micros)))
}

const PEER: [Read<PeerStats>; 8] = [
    (
        "rpc_connects",
        "Connections established to this peer, handshake included",
        |p| p.connects.get(),
    ),
    (
        "rpc_connect_failures",
        "Attempts to connect to this peer that failed",
        |p| p.connect_failures.get(),
    ),
    (
        "rpc_disconnects",
        "Connections to this peer that ended",
        |p| p.disconnects.get(),
    ),
    (
        "rpc_silent_connections",
        "Connections to this peer closed after a ping timeout",
        |p| p.silent.get(),
    ),
    (
        "rpc_overloaded",
        "Requests to this peer rejected because the queue was full",
        |p| p.overloaded.get(),
    ),
    (
        "rpc_unknown_replies",
        "Replies from this peer that arrived after a timeout or cancellation",
        |p| p.unknown_replies.get(),
    ),
    (
        "rpc_dropped_replies",
        "Replies from this peer dropped because too many were unconsumed",
        |p| p.dropped_replies.get(),
    ),
    (
        "rpc_peer_deaths",
        "Times this peer was declared dead",
        |p| p.deaths.get(),
    ),
];

const CALLS: [Read<MethodStats>; 5] = [
    ("rpc_calls", "Calls begun", |m| m.calls.get()),
    ("rpc_call_errors", "Failed requests", |m| m.errors.get()),
    (
        "rpc_calls_cancelled",
        "Requests cancelled by their caller",
        |m| m.cancelled.get(),
    ),
    (
        "rpc_call_bytes_sent",
        "Payload bytes of requests as on the wire",
        |m| m.bytes_sent.get(),
    ),
    (
        "rpc_call_bytes_received",
        "Payload bytes of replies as on the wire",
        |m| m.bytes_received.get(),
    ),
];

/// Gauges of one connection to one peer.
type ReadLane = (&'static str, &'static str, fn(&RpcPeer, Class) -> usize);

const LANES: [ReadLane; 5] = [
    ("rpc_in_flight", "Requests in flight", |p, c| p.in_flight(c)),
    (
        "rpc_pool_bytes",
        "Bytes of requests queued or being written",
        |p, c| p.reserved_bytes(c),
    ),
    (
        "rpc_waiting_calls",
        "Requests waiting for pool memory",
        |p, c| p.waiting(c).0,
    ),
    (
        "rpc_waiting_bytes",
        "Bytes of requests waiting for pool memory",
        |p, c| p.waiting(c).1,
    ),
    (
        "rpc_untaken_reply_bytes",
        "Bytes of large replies not yet consumed",
        |p, c| p.reply_bytes(c),
    ),
];

/// Counters of the receiving side.
const SERVER: [Read<ServerStats>; 11] = [
    (
        "rpc_accepted",
        "Connections accepted from other nodes",
        |s| s.accepted.get(),
    ),
    (
        "rpc_over_limit",
        "Connections rejected at the connection limit",
        |s| s.over_limit.get(),
    ),
    (
        "rpc_pushed_out",
        "Connections evicted before their handshake to admit newer ones",
        |s| s.pushed_out.get(),
    ),
    (
        "rpc_strangers",
        "Connections whose handshake was rejected or timed out",
        |s| s.strangers.get(),
    ),
    (
        "rpc_bad_frames",
        "Connections closed because of corrupt or invalid frames",
        |s| s.bad_frames.get(),
    ),
    (
        "rpc_stalled",
        "Connections closed because they made no progress",
        |s| s.stalled.get(),
    ),
    ("rpc_requests", "Requests received from other nodes", |s| {
        s.requests.get()
    }),
    (
        "rpc_error_replies",
        "Requests from other nodes that returned an error",
        |s| s.error_replies.get(),
    ),
    (
        "rpc_refused_replies",
        "Replies replaced by status 503 because the reply queue was full",
        |s| s.refused_replies.get(),
    ),
    (
        "rpc_bytes_received",
        "Payload bytes of requests received, as on the wire",
        |s| s.bytes_received.get(),
    ),
    (
        "rpc_bytes_sent",
        "Payload bytes of replies sent, as on the wire",
        |s| s.bytes_sent.get(),
    ),
];

/// Gauges of the receiving side.
const SERVER_NOW: [Read<ServerStats>; 4] = [
    (
        "rpc_connections",
        "Open connections from other nodes",
        |s| s.connections.get(),
    ),
    ("rpc_serving", "Requests from other nodes in flight", |s| {
        s.in_flight.get()
    }),
    (
        "rpc_request_bytes",
        "Bytes of the budget for requests in use",
        |s| s.memory_bytes.get(),
    ),
    (
        "rpc_reply_bytes",
        "Bytes of replies queued for peers",
        |s| s.reply_bytes.get(),
    ),
];

const SERVED: [Read<ServedStats>; 2] = [
    ("rpc_served", "Requests served, by method", |m| {
        m.requests.get()
    }),
    (
        "rpc_served_errors",
        "Requests from other nodes that returned an error",
        |m| m.errors.get(),
    ),
];

fn peers(encoder: &mut DescriptorEncoder<'_>, of: &[(String, Arc<PeerStats>)]) -> fmt::Result {
    for (name, help, read) in PEER {
        let rows = of
            .iter()
            .map(|(peer, stats)| (vec![("peer", peer.clone())], read(stats)));
        counters(encoder, name, help, rows)?;
    }
    let pings = of
        .iter()
        .map(|(peer, stats)| (vec![("peer", peer.clone())], seconds(stats.ping_us.get())));
    let help = "Round-trip time of the last ping";
    gauges(encoder, "rpc_ping_seconds", help, pings)
}

fn methods(of: &[(String, Arc<PeerStats>)]) -> impl Iterator<Item = (Labels, &MethodStats)> {
    of.iter().flat_map(|(peer, stats)| {
        let used = stats.methods().filter(|(_, method)| method.calls.get() > 0);
        used.map(|(name, method)| {
            let labels = vec![("peer", peer.clone()), ("method", name.to_string())];
            (labels, method)
        })
    })
}

fn calls(encoder: &mut DescriptorEncoder<'_>, of: &[(String, Arc<PeerStats>)]) -> fmt::Result {
    for (name, help, read) in CALLS {
        let rows = methods(of).map(|(labels, method)| (labels, read(method)));
        counters(encoder, name, help, rows)?;
    }
    let by_phase = |read: fn(&MethodStats, usize) -> u64| -> Rows<u64> {
        let rows = methods(of).flat_map(|(labels, method)| {
            Phase::ALL.map(|phase| {
                let mut labels = labels.clone();
                labels.push(("phase", phase.name().to_string()));
                (labels, read(method, phase as usize))
            })
        });
        rows.collect()
    };
    let help = "Requests that timed out, by phase";
    let timeouts = by_phase(|method, phase| method.timeouts[phase].get());
    counters(encoder, "rpc_call_timeouts", help, timeouts)?;
    let help = "Time that requests spent in each phase, whatever their outcome";
    let waits = by_phase(|method, phase| method.waits_us[phase].get());
    counters(encoder, "rpc_call_seconds", help, in_seconds(waits))
}

fn lanes(encoder: &mut DescriptorEncoder<'_>, table: &PeerTable) -> fmt::Result {
    let peers: Vec<_> = table
        .nodes()
        .into_iter()
        .filter_map(|node| Some((node, table.get(node)?)))
        .collect();
    for (name, help, read) in LANES {
        let rows = peers.iter().flat_map(|(node, peer)| {
            [Class::Urgent, Class::Bulk].map(|class| {
                let labels = vec![
                    ("peer", node.to_string()),
                    ("class", class.name().to_string()),
                ];
                (labels, read(peer, class) as f64)
            })
        });
        gauges(encoder, name, help, rows)?;
    }
    Ok(())
}

/// A node that is down has no series here: its own scrape fails.
fn sick_nodes(encoder: &mut DescriptorEncoder<'_>, table: &PeerTable) -> fmt::Result {
    use Sickness::*;
    let nodes = table.nodes().into_iter().chain([table.own_hello().node_id]);
    let rows = nodes.flat_map(|node| {
        let found = table.sickness(node);
        [LosesLargeMessages, CannotDial, SlowDisk, PartlyCut].map(|cause| {
            let labels = vec![("node", node.to_string()), ("cause", cause.name().into())];
            (labels, f64::from(found == Some(cause)))
        })
    });
    let help = "1 while this node finds a node unfit to lead, by cause";
    gauges(encoder, "node_sick", help, rows)
}

fn server(encoder: &mut DescriptorEncoder<'_>, stats: &ServerStats) -> fmt::Result {
    for (name, help, read) in SERVER {
        counters(encoder, name, help, [(Labels::new(), read(stats))])?;
    }
    for (name, help, read) in SERVER_NOW {
        gauges(encoder, name, help, [(Labels::new(), read(stats) as f64)])?;
    }
    let help = "Time that socket reads were paused for lack of memory";
    let waited = vec![(Labels::new(), stats.memory_wait_us.get())];
    counters(encoder, "rpc_memory_wait_seconds", help, in_seconds(waited))?;
    let rows = |read: fn(&ServedStats) -> u64| -> Rows<u64> {
        let used = stats
            .methods()
            .filter(|(_, method)| method.requests.get() > 0);
        used.map(|(name, method)| (vec![("method", name.to_string())], read(method)))
            .collect()
    };
    for (name, help, read) in SERVED {
        counters(encoder, name, help, rows(read))?;
    }
    let help = "Time from a request's last byte to its reply";
    let handling = rows(|method| method.handling_us.get());
    counters(encoder, "rpc_served_seconds", help, in_seconds(handling))
}

impl Collector for RpcCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(table) = self.peers.upgrade() else {
            return Ok(());
        };
        let stats = table.stats();
        let mut of: Vec<(String, Arc<PeerStats>)> = stats
            .peers()
            .into_iter()
            .map(|(node, stats)| (node.to_string(), stats))
            .collect();
        // Those that are called before their node is known, in formation.
        of.push(("addresses".to_string(), stats.addresses()));
        peers(&mut encoder, &of)?;
        calls(&mut encoder, &of)?;
        lanes(&mut encoder, &table)?;
        sick_nodes(&mut encoder, &table)?;
        server(&mut encoder, &stats.server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use imprint_proto::ids::NodeId;
    use imprint_raft::rpc::{
        CallOptions, ConnInfo, Dispatcher, Hello, Refusal, Replier, RpcConfig, RpcServer,
        TableParts, methods, status,
    };
    use imprint_raft::seams::{Net, TcpNet};
    use std::time::Duration;

    /// Answers what is forwarded, refuses to read logs, and keeps all else.
    struct Answers(Hello, parking_lot::Mutex<Vec<Replier>>);

    impl Dispatcher for Answers {
        fn hello(&self, _theirs: &Hello) -> Result<Hello, Refusal> {
            Ok(self.0.clone())
        }

        fn dispatch(&self, _conn: ConnInfo, method: u32, payload: Bytes, reply: Replier) {
            match method {
                methods::FORWARD => reply.ok(vec![payload]),
                methods::READ_LOG => reply.error(status::NOT_READY, "not now"),
                _ => self.1.lock().push(reply),
            }
        }
    }

    async fn node(id: u64) -> (Arc<PeerTable>, RpcServer) {
        let listener = TcpNet.listen("127.0.0.1:0").await.expect("listening");
        let own = Hello {
            cluster_id: None,
            node_id: NodeId(id),
            storage_id: [u8::try_from(id).expect("small"); 16],
            incarnation: id,
            earliest_version: 1,
            latest_version: 1,
            peer_address: listener.local_addr().expect("an address").to_string(),
            client_address: String::new(),
            seeds_hash: 0,
            starts: Vec::new(),
        };
        let hello = own.clone();
        let table = PeerTable::new(TableParts {
            net: Arc::new(TcpNet),
            node_id: NodeId(id),
            hello: Arc::new(move || hello.clone()),
            check: Arc::new(|_| Ok(())),
            config: RpcConfig::default(),
        });
        let answers = Answers(own, parking_lot::Mutex::default());
        let server = RpcServer::serve(listener, Arc::new(answers), Arc::clone(&table));
        (table, server)
    }

    fn page_of(table: &Arc<PeerTable>) -> String {
        let metrics = crate::metrics::Metrics::new("1.2.3");
        metrics.add_collector(Box::new(RpcCollector::new(table)));
        metrics.encode().expect("page")
    }

    /// The value of a line of the page.
    fn value(page: &str, line: &str) -> f64 {
        let found = page
            .lines()
            .find_map(|candidate| candidate.strip_prefix(line)?.strip_prefix(' '));
        let found = found.unwrap_or_else(|| panic!("{line} is not in\n{page}"));
        found.parse().expect("a number")
    }

    #[tokio::test]
    async fn a_scraper_sees_every_counter_and_wait_by_peer_and_method() {
        let ((caller, _one), (callee, _two)) = (node(1).await, node(2).await);
        caller.add(NodeId(2), callee.own_hello().peer_address);
        let peer = caller.get(NodeId(2)).expect("just added");
        let options = |millis| CallOptions {
            timeout: Duration::from_millis(millis),
            class: Class::Bulk,
            compress: false,
        };
        let payload = Bytes::from_static(b"12345");
        let echo = peer.call(methods::FORWARD, payload.clone().into(), options(20_000));
        echo.await.expect("an echo");
        let refused = peer.call(methods::READ_LOG, payload.clone().into(), options(20_000));
        refused.await.expect_err("refused");
        let kept = peer.call(methods::READ_CUT, payload.into(), options(50));
        kept.await.expect_err("timed out");

        let page = page_of(&caller);
        let exact = [
            (
                "imprint_rpc_calls_total{peer=\"2\",method=\"forward\"}",
                1.0,
            ),
            (
                "imprint_rpc_call_bytes_sent_total{peer=\"2\",method=\"forward\"}",
                5.0,
            ),
            (
                "imprint_rpc_call_bytes_received_total{peer=\"2\",method=\"forward\"}",
                5.0,
            ),
            (
                "imprint_rpc_call_errors_total{peer=\"2\",method=\"forward\"}",
                0.0,
            ),
            (
                "imprint_rpc_call_errors_total{peer=\"2\",method=\"read_log\"}",
                1.0,
            ),
            (
                "imprint_rpc_call_timeouts_total{peer=\"2\",method=\"read_cut\",phase=\"reply\"}",
                1.0,
            ),
            (
                "imprint_rpc_call_timeouts_total{peer=\"2\",method=\"read_cut\",phase=\"memory\"}",
                0.0,
            ),
            ("imprint_rpc_connect_failures_total{peer=\"2\"}", 0.0),
            ("imprint_rpc_in_flight{peer=\"2\",class=\"bulk\"}", 0.0),
            ("imprint_rpc_pool_bytes{peer=\"2\",class=\"bulk\"}", 0.0),
        ];
        for (line, expected) in exact {
            assert_eq!(value(&page, line), expected, "{line}");
        }
        let waited = value(
            &page,
            "imprint_rpc_call_seconds_total{peer=\"2\",method=\"read_cut\",phase=\"reply\"}",
        );
        assert!((0.04..20.0).contains(&waited), "{waited} s");
        assert!(value(&page, "imprint_rpc_connects_total{peer=\"2\"}") >= 1.0);
        assert!(
            !page.contains("method=\"snapshot\""),
            "rows of unused methods"
        );

        let page = page_of(&callee);
        for (line, expected) in [
            ("imprint_rpc_served_total{method=\"forward\"}", 1.0),
            ("imprint_rpc_served_errors_total{method=\"read_log\"}", 1.0),
            ("imprint_rpc_serving", 1.0),
            ("imprint_rpc_request_bytes", 5.0),
            ("imprint_rpc_refused_replies_total", 0.0),
        ] {
            assert_eq!(value(&page, line), expected, "{line}");
        }
        assert!(
            value(
                &page,
                "imprint_rpc_served_seconds_total{method=\"forward\"}"
            ) < 1.0
        );
        assert!(value(&page, "imprint_rpc_connections") >= 1.0);
    }

    #[tokio::test]
    async fn every_metric_of_the_lists_is_on_the_page_with_its_help() {
        let (table, _server) = node(1).await;
        table.add(NodeId(2), "127.0.0.1:1".to_string());
        let page = page_of(&table);
        let names = PEER
            .iter()
            .map(|(name, help, _)| (name, help))
            .chain(CALLS.iter().map(|(name, help, _)| (name, help)))
            .chain(LANES.iter().map(|(name, help, _)| (name, help)))
            .chain(SERVER.iter().map(|(name, help, _)| (name, help)))
            .chain(SERVER_NOW.iter().map(|(name, help, _)| (name, help)))
            .chain(SERVED.iter().map(|(name, help, _)| (name, help)));
        for (name, help) in names {
            let shown = ["", "_total"]
                .map(|kind| format!("# HELP imprint_{name}{kind} {help}\n"))
                .iter()
                .any(|line| page.contains(line));
            assert!(shown, "{name} is not in\n{page}");
        }
    }
}
