//! Leaving servers that are frozen or cut off, and staying with those that are only slow.

use super::*;
use imprint_corpus::eventually;
use tokio::time::timeout;

/// A client whose timeouts and back-off outlast any test, so that only failure detection moves it.
fn patient(servers: &[Fake], first: usize) -> Client {
    let long = PATIENCE * 10;
    let options = ClientOptions {
        deadline: long,
        attempt_timeout: long,
        keepalive_timeout: long,
        backoff_first: long,
        backoff_max: long,
        ..options()
    };
    let mut addresses: Vec<_> = servers.iter().map(|server| &server.address).collect();
    addresses.rotate_left(first);
    Client::connect(&addresses, options).unwrap()
}

fn report(log: &Mutex<Log>, servers: &[Fake], alive: [bool; 3]) {
    let node = |(server, alive): (&Fake, bool)| v1::NodeStatus {
        client_address: server.address.clone(),
        alive,
        ..v1::NodeStatus::default()
    };
    log.lock().unwrap().nodes = servers.iter().zip(alive).map(node).collect();
}

/// A producer and a consumer, each with a client of its own that starts at the first server.
struct Pair(Producer, Consumer);

impl Pair {
    async fn start(servers: &[Fake], log: &Mutex<Log>) -> Pair {
        let producer = patient(servers, 0)
            .producer("t", ProducerOptions::default())
            .await;
        let options = ConsumerOptions {
            from: Position::Offset(0),
            ..ConsumerOptions::default()
        };
        // A server that refuses subscriptions passes the turn to the next.
        let first = if log.lock().unwrap().subscriptions.known {
            0
        } else {
            2
        };
        let consumer = patient(servers, first).consumer("t", options).await;
        let mut pair = Pair(producer.unwrap(), consumer.unwrap());
        assert_eq!(pair.pass_message().await, 1);
        pair
    }

    /// Either other server may serve: the fakes refuse the lookup that follows a new connection, which passes the turn.
    async fn assert_left_first_server(&mut self) {
        let node = self.pass_message().await;
        assert!(matches!(node, 2 | 3), "served by node {node}");
    }

    /// Writes and reads one message; returns the node that served the read.
    async fn pass_message(&mut self) -> u64 {
        let passing = async {
            let delivery = self.0.send(NewMessage::default()).await.unwrap();
            let offset = delivery.wait().await.unwrap().offset;
            loop {
                let fetched = self.1.next().await.unwrap().unwrap();
                if let Some(record) = fetched.records().next() {
                    assert_eq!(Some(record.offset), offset);
                    return fetched.served_by;
                }
            }
        };
        timeout(PATIENCE, passing).await.expect("it arrives")
    }
}

#[tokio::test]
async fn a_frozen_server_is_left_once_the_cluster_reports_it_dead() {
    for subscriptions in [true, false] {
        let (servers, _, log) = fakes::<3>().await;
        log.lock().unwrap().subscriptions.known = subscriptions;
        let mut pair = Pair::start(&servers, &log).await;
        let _frozen = servers[0].freeze();
        report(&log, &servers, [false, true, true]);
        pair.assert_left_first_server().await;
    }
}

#[tokio::test]
async fn a_silent_server_that_the_cluster_reports_alive_is_kept() {
    let (servers, _, log) = fakes::<3>().await;
    log.lock().unwrap().subscriptions.known = true;
    report(&log, &servers, [true; 3]);
    let mut pair = Pair::start(&servers, &log).await;
    let frozen = servers[0].freeze();
    let thaw = async {
        eventually!(
            within = PATIENCE,
            "another node is asked",
            servers[1].calls(),
            |calls| *calls >= 4
        )
        .await;
        drop(frozen);
    };
    assert_eq!(tokio::join!(pair.pass_message(), thaw).0, 1);
    assert_eq!(servers[1].streams() + servers[2].streams(), 0);
    assert_eq!(log.lock().unwrap().subscriptions.opened, 1);
}

#[tokio::test]
async fn a_killed_server_is_left_without_back_off() {
    let (servers, _, log) = fakes::<3>().await;
    log.lock().unwrap().subscriptions.known = true;
    let mut pair = Pair::start(&servers, &log).await;
    let [first, _others @ ..] = servers;
    drop(first);
    pair.assert_left_first_server().await;
}

#[tokio::test]
async fn readers_leave_a_replica_that_is_cut_off() {
    for subscriptions in [true, false] {
        let (servers, _, log) = fakes::<3>().await;
        log.lock().unwrap().subscriptions.known = subscriptions;
        let mut pair = Pair::start(&servers, &log).await;
        log.lock().unwrap().cut_off = Some(1);
        pair.assert_left_first_server().await;
    }
}
