//! Who causes a load: the list of clients, disconnecting them, the limits on their connections, and their metrics.

use super::{PASSWORD, Secured, User, X, acl, quotas::set_quotas, sasl_plain};
use crate::console::request;
use crate::kafka::{self, Broker, PATIENCE, Wire, fetch_request, produce_request, record};
use crate::streams::batch;
use imprint_client::{Client, Code};
use imprint_corpus::eventually;
use imprint_proto::v1::{
    self,
    AclResource::{ClusterOnly, Group, Topic},
    AclRight::{Describe, Read, Write},
    ClientFilter, ClientGrouping, ClientOrder, ListClientsRequest, Missing,
    access_service_client::AccessServiceClient,
    log_service_client::LogServiceClient,
};
use kafka_protocol::ResponseError::BrokerNotAvailable;
use kafka_protocol::messages::{
    ApiVersionsRequest, GroupId, HeartbeatRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;

const PAYLOAD: &[u8] = &[7; 1000];

fn of(user: &User) -> ClientFilter {
    ClientFilter {
        user: Some(user.name.clone()),
        ..Default::default()
    }
}

fn query(filter: ClientFilter, grouping: ClientGrouping) -> ListClientsRequest {
    ListClientsRequest {
        filter: Some(filter),
        group_by: grouping.into(),
        ..Default::default()
    }
}

async fn list(client: &Client, request: ListClientsRequest) -> v1::ListClientsResponse {
    client.admin().list_clients(request).await.unwrap()
}

/// The first of all clients, with those that have ended.
async fn first(client: &Client, order: ClientOrder) -> (v1::ClientRow, v1::ClientUsage) {
    let mut request = query(ClientFilter::default(), ClientGrouping::Client);
    (request.order, request.include_ended) = (i32::from(order), true);
    let row = list(client, request).await.rows.remove(0);
    let usage = row.usage.unwrap();
    (row, usage)
}

async fn set(secured: &Secured, name: &str, value: &str) -> Result<(), Code> {
    let request = v1::UpdateClusterConfigRequest {
        set: [(name.to_owned(), value.to_owned())].into(),
        ..Default::default()
    };
    let admin = secured.admin.admin();
    let changed = admin.update_cluster_config(request).await;
    changed.map(drop).map_err(|error| error.code())
}

/// Whether the node answers, rather than closing the connection.
async fn answers(wire: &mut Wire) -> bool {
    let api_versions = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    wire.socket.write_all(&api_versions).await.is_ok() && wire.receive_frame().await.is_some()
}

async fn logs_in(secured: &Secured, user: &User) -> bool {
    let mut wire = secured.broker.connect().await;
    let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    wire.call(1, &handshake).await;
    let message = format!("\0{}\0{}", user.name, user.token);
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = wire.call(2, &request).await;
    if response.error_code != 0 {
        let message = response.error_message.as_deref().unwrap();
        assert!(message.contains("limits.user_connections"), "{message}");
        assert_eq!(response.error_code, BrokerNotAvailable.code());
    }
    response.error_code == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_counts_once_where_its_client_is_connected_and_a_silent_node_is_named() {
    let mut secured = Secured::start(3).await;
    let writer = secured.user_with(&[(Write, Topic)]).await;
    let (mut streams, size) = (Vec::new(), batch(PAYLOAD).len() as u64);
    // The topic has one replica, so two of the nodes forward.
    for channel in secured.channels() {
        let (requests, queued) = mpsc::channel(2);
        let streamed = v1::SendStreamRequest {
            topic: X.into(),
            batch: batch(PAYLOAD),
            ..Default::default()
        };
        requests.send(streamed).await.unwrap();
        let mut log = LogServiceClient::new(channel);
        let opened = log.send_stream(writer.request(ReceiverStream::new(queued)));
        let mut responses = opened.await.unwrap().into_inner();
        // That it is open, and the acknowledgement.
        for _ in 0..2 {
            responses.message().await.unwrap().unwrap();
        }
        streams.push((log, requests, responses));
    }
    let each = query(of(&writer), ClientGrouping::Unspecified);
    let mut listed = list(&secured.admin, each.clone()).await;
    listed.rows.sort_by_key(|row| row.node_id);
    let nodes = Vec::from_iter(listed.rows.iter().map(|row| row.node_id));
    assert_eq!(nodes, [1, 2, 3]);
    for row in &listed.rows {
        let usage = row.usage.unwrap();
        assert_eq!((usage.produced_bytes, usage.requests), (size, 2), "{row:?}");
        assert!(usage.bytes_in > size && usage.bytes_out > 0, "{row:?}");
        assert_eq!(row.topics_written, [X]);
        assert!(row.protocol == "grpc" && row.software.starts_with("tonic/"));
    }
    let topics = list(&secured.admin, query(of(&writer), ClientGrouping::Topic)).await;
    let [topic] = &topics.rows[..] else {
        panic!("{topics:?}");
    };
    assert_eq!(
        (&*topic.topic, topic.usage.unwrap().bytes_in),
        (X, 3 * size)
    );
    assert_eq!(topics.missing(), Missing::Unspecified);
    let window = ListClientsRequest {
        window_ms: 100,
        limit: 1,
        ..each.clone()
    };
    let quiet = list(&secured.admin, window).await;
    let total = quiet.total.unwrap();
    assert_eq!((total.connections, total.produced_bytes), (3, 0));
    assert_eq!((quiet.rows.len(), quiet.omitted_rows), (1, 2));

    let admin = secured.admin.admin();
    let done = admin.disconnect_clients(of(&writer)).await.unwrap();
    assert_eq!(done.disconnected.unwrap().value.unwrap() + done.closing, 3);
    for (_, _, responses) in &mut streams {
        let ended = timeout(PATIENCE, responses.message()).await.unwrap();
        assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    }

    let last = secured.broker.cluster.nodes.pop().unwrap();
    last.shutdown().await;
    let listed = list(&secured.admin, each).await;
    assert_eq!(listed.missing(), Missing::Unavailable);
    assert!(listed.unanswered.iter().any(|node| node.node_id == 3));
    let done = admin.disconnect_clients(of(&writer)).await.unwrap();
    assert_eq!(done.disconnected.unwrap().missing(), Missing::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_a_leak_and_a_login_loop_are_named_and_contained() {
    let mut secured = Secured::start(1).await;
    let flooder = secured.user_with(&[(Write, Topic)]).await;
    let leaker = secured.user_with(&[(Read, Topic)]).await;
    let bystander = secured.user_with(&[(Describe, Topic)]).await;
    let mut flood = secured.kafka(1, &flooder).await;
    let versions = ApiVersionsRequest::default()
        .with_client_software_name("flood".into())
        .with_client_software_version("1.0".into());
    flood.call(3, &versions).await;
    let large = kafka::batch(&[record(1, &vec![7; 500_000])]);
    assert_eq!(flood.produce(X, 0, large.clone()).await.0, 0);
    let mut leaked = Vec::new();
    for _ in 0..8 {
        leaked.push(secured.kafka(1, &leaker).await);
    }
    for name in [&*bystander.name, &*bystander.name, "a-mistyped-secret"] {
        let mut wire = secured.broker.connect().await;
        assert_ne!(sasl_plain(&mut wire, format!("\0{name}\0wrong")).await, 0);
    }

    let (row, _) = first(&secured.admin, ClientOrder::Unspecified).await;
    assert_eq!(row.user, Some(flooder.name.clone()));
    assert_eq!((&*row.client_id, &*row.software), ("test", "flood/1.0"));
    assert_eq!(row.usage.unwrap().produced_bytes, large.len() as u64);
    let (row, usage) = first(&secured.admin, ClientOrder::Connections).await;
    assert_eq!(
        (row.user, usage.connections),
        (Some(leaker.name.clone()), 8)
    );
    let (row, usage) = first(&secured.admin, ClientOrder::FailedLogins).await;
    assert_eq!((row.user, usage.failed_logins), (None, 2));
    assert_eq!(row.claimed_user, Some(bystander.name.clone()));
    assert_eq!(row.address, "127.0.0.1");
    let mut everyone = query(ClientFilter::default(), ClientGrouping::User);
    everyone.include_ended = true;
    let listed = format!("{:?}", list(&secured.admin, everyone).await);
    assert!(listed.contains("(unknown)") && !listed.contains("mistyped"));

    let observer = secured
        .user(vec![acl("", (Describe, ClusterOnly), "")])
        .await;
    let header = format!("Authorization: Bearer {}\r\n", observer.token);
    let (_, page) = request(&secured.broker, "/metrics", &header).await;
    let series =
        |metric: &str, user: &User| format!("\nimprint_user_{metric}{{user=\"{}\"}} ", user.name);
    assert!(
        page.contains(&(series("connections", &leaker) + "8\n")),
        "{page}"
    );
    assert!(page.contains(&series("in_bytes_total", &flooder)));
    assert!(!page.contains(&series("errors_total", &bystander)) && !page.contains("mistyped"));

    set_quotas(&secured, &flooder, 1).await;
    assert_eq!(flood.produce(X, 0, large).await.0, 0);
    let (row, _) = first(&secured.admin, ClientOrder::Throttled).await;
    assert!(row.user == Some(flooder.name) && row.usage.unwrap().throttled > 0);

    let (users, addresses) = ("limits.user_connections", "limits.address_connections");
    assert_eq!(set(&secured, users, "8").await, Err(Code::InvalidArgument));
    assert!(set(&secured, users, "misspelt:3").await.is_err());
    let limit = format!("{}:8,admin:0", leaker.name);
    set(&secured, users, &limit).await.unwrap();
    eventually!("the leak ends", !logs_in(&secured, &leaker).await).await;
    assert!(logs_in(&secured, &bystander).await);
    let mut wire = secured.broker.connect().await;
    let as_admin = format!("\0admin\0{PASSWORD}");
    assert_eq!(sasl_plain(&mut wire, as_admin).await, 0);
    leaked.pop();
    eventually!("a place is free", logs_in(&secured, &leaker).await).await;

    set(&secured, addresses, "127.0.0.1:0").await.unwrap();
    eventually!("the address is refused", {
        !answers(&mut secured.broker.connect().await).await
    })
    .await;
    assert!(answers(&mut leaked[0]).await, "an open connection stays");
    let status = secured.admin.admin().replication_status().await.unwrap();
    let warnings = status.warnings.concat();
    for part in [&*leaker.name, users, "address 127.0.0.1", addresses] {
        assert!(warnings.contains(part), "{part} is not in {warnings}");
    }
    let mut grpc = AccessServiceClient::new(secured.channels().remove(0));
    let from_loopback = bystander.request(v1::WhoAmIRequest {});
    grpc.who_am_i(from_loopback).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnect_ends_idle_kafka_and_http_connections_and_no_others() {
    let mut secured = Secured::start(1).await;
    let user = secured.user_with(&[(Write, Topic)]).await;
    let other = secured.user_with(&[(Read, Topic)]).await;
    let mut spared = secured.kafka(1, &other).await;
    let mut idle = secured.kafka(1, &user).await;
    let address = secured.broker.cluster.nodes[0].addresses().http.to_string();
    let mut http = TcpStream::connect(address).await.unwrap();
    let get = format!(
        "GET /metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\r\n",
        user.token
    );
    http.write_all(get.as_bytes()).await.unwrap();
    http.read_u8().await.unwrap();

    let admin = secured.admin.admin();
    for bad in [
        ClientFilter::default(),
        ClientFilter {
            user: Some(String::new()),
            ..Default::default()
        },
        ClientFilter {
            address: Some("localhost".into()),
            ..of(&user)
        },
    ] {
        let refused = admin.disconnect_clients(bad).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
    }
    let misspelt = ClientFilter {
        user: Some("misspelt".into()),
        ..Default::default()
    };
    let refused = admin.disconnect_clients(misspelt).await.unwrap_err();
    assert_eq!(refused.reason(), Some("USER_NOT_FOUND"));
    let done = admin.disconnect_clients(of(&user)).await.unwrap();
    assert_eq!(done.disconnected.unwrap().value.unwrap() + done.closing, 2);
    assert!(idle.receive_frame().await.is_none());
    let mut rest = Vec::new();
    _ = timeout(PATIENCE, http.read_to_end(&mut rest))
        .await
        .unwrap();
    assert!(answers(&mut spared).await);

    let own = ClientFilter {
        user: Some("admin".into()),
        ..Default::default()
    };
    let answered = admin.disconnect_clients(own).await;
    answered.expect("the caller's connection is spared");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write_without_acks_counts_as_an_error() {
    let broker = Broker::start().await;
    broker.create_topic(X, 1).await;
    let mut wire = broker.connect().await;
    for partition in [0, -1] {
        let write = produce_request(X, partition, kafka::batch(&[record(1, PAYLOAD)]));
        wire.send(9, &write.with_acks(0)).await;
    }
    assert_eq!(wire.receive_frame().await, None);
    let filter = ClientFilter {
        protocol: Some("kafka".into()),
        ..Default::default()
    };
    let mut request = query(filter, ClientGrouping::Client);
    request.include_ended = true;
    let total = list(&broker.client, request).await.total.unwrap();
    assert_eq!(total.errors, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_for_a_forgotten_group_says_that_it_may_miss_a_connection() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    for number in 0..=20 {
        let group = GroupId(format!("g{number}").into());
        wire.call(1, &HeartbeatRequest::default().with_group_id(group))
            .await;
    }
    let admin = broker.client.admin();
    for (group, protocol, missing, undecided, closed) in [
        ("g0", "kafka", Missing::Cut, 1, 0),
        ("g0", "http", Missing::Unspecified, 0, 0),
        ("g20", "kafka", Missing::Unspecified, 0, 1),
    ] {
        let filter = ClientFilter {
            group: Some(group.into()),
            protocol: Some(protocol.into()),
            ..Default::default()
        };
        let request = query(filter.clone(), ClientGrouping::Unspecified);
        let listed = list(&broker.client, request).await;
        assert_eq!(
            (listed.missing(), listed.rows.len() as u64),
            (missing, closed)
        );
        let done = admin.disconnect_clients(filter).await.unwrap();
        let cut = done.disconnected.unwrap().value.unwrap() + done.closing;
        assert_eq!((done.undecided, cut), (undecided, closed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnect_does_not_wait_for_a_long_poll() {
    let broker = Broker::start().await;
    broker.create_topic(X, 1).await;
    let mut wire = broker.connect().await;
    // With a second request behind the fetch, the node does not read the socket.
    for _ in 0..2 {
        wire.send(12, &fetch_request(X, &[0], 0)).await;
    }
    let filter = ClientFilter {
        address: Some(wire.socket.local_addr().unwrap().to_string()),
        ..Default::default()
    };
    eventually!("the fetch has begun", {
        let request = query(filter.clone(), ClientGrouping::Unspecified);
        list(&broker.client, request).await.total.unwrap().requests > 0
    })
    .await;
    let admin = broker.client.admin();
    admin.disconnect_clients(filter).await.unwrap();
    // The fetch would wait for 30 s.
    let closed = timeout(Duration::from_secs(20), wire.receive_frame()).await;
    assert_eq!(closed.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_right_on_the_cluster_alone_shows_no_topic_or_group_of_a_client() {
    let mut secured = Secured::start(1).await;
    let reader = secured.user_with(&[(Read, Topic), (Read, Group)]).await;
    let mut wire = secured.kafka(1, &reader).await;
    let fetch = fetch_request(X, &[0], 0).with_max_wait_ms(0);
    wire.fetch(12, &fetch).await;
    for group in [X, "denied"] {
        let heartbeat = HeartbeatRequest::default().with_group_id(GroupId(group.into()));
        assert_ne!(wire.call(1, &heartbeat).await.error_code, 0);
    }
    let filter = ClientFilter {
        topic: Some(X.into()),
        group: Some(X.into()),
        ..Default::default()
    };
    let filtered = query(filter, ClientGrouping::Unspecified);
    let row = list(&secured.admin, filtered.clone()).await.rows.remove(0);
    assert_eq!([&row.topics_read, &row.groups], [&[X], &[X]]);
    assert_eq!(row.usage.unwrap().errors, 2);
    assert!(row.topics_written.is_empty() && !row.has_more_names);

    let observer = secured
        .user(vec![acl("", (Describe, ClusterOnly), "")])
        .await;
    let observer = secured.client(&observer);
    let each = query(of(&reader), ClientGrouping::Unspecified);
    let row = list(&observer, each.clone()).await.rows.remove(0);
    assert!(row.topics_read.is_empty() && row.groups.is_empty() && row.has_more_names);
    let topics = list(&observer, query(of(&reader), ClientGrouping::Topic)).await;
    assert_eq!((topics.rows.len(), topics.missing()), (0, Missing::Hidden));
    for (client, request) in [(observer, filtered), (secured.client(&reader), each)] {
        let refused = client.admin().list_clients(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}
