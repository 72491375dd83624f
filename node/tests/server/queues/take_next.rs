//! Acknowledgements that a Receive carries.

use super::*;
use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, transport};
use v1::{
    QueueOutcome,
    queue_service_client::QueueServiceClient,
    queue_service_server::{QueueService, QueueServiceServer},
};

type Raw = QueueServiceClient<transport::Channel>;

async fn raw(broker: &Broker, node: usize) -> Raw {
    let address = &broker.cluster.nodes[node].addresses().clients[0].1;
    Raw::connect(format!("http://{address}")).await.unwrap()
}

async fn commits(client: &Client) -> u64 {
    let partitions = client.admin().describe_partitions("@queues").await.unwrap();
    partitions.iter().map(|one| one.end_offset).sum()
}

fn member() -> Option<v1::QueueWorker> {
    Some(v1::QueueWorker {
        group: "q".into(),
        member_id: "m".into(),
        topics: vec!["t".into()],
        ..Default::default()
    })
}

/// Accepts each offset on its own, and would wait longer than a test.
fn receive(accepted: &[u64]) -> v1::ReceiveRequest {
    let accept = |offset: &u64| v1::QueueAcknowledgement {
        topic: "t".into(),
        offsets: vec![*offset],
        action: QueueAction::Accept.into(),
        ..Default::default()
    };
    v1::ReceiveRequest {
        worker: member(),
        max_wait_ms: 20_000,
        acknowledgements: accepted.iter().map(accept).collect(),
        ..Default::default()
    }
}

fn summary(reply: &v1::ReceiveResponse) -> (Vec<QueueOutcome>, Vec<u64>) {
    let offsets = reply.messages.iter().map(|one| one.offset);
    (reply.outcomes().collect(), offsets.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_takes_one_commit_and_one_that_is_not_handed_out_uses_no_delivery() {
    const JOBS: u64 = 40;
    let broker = with_messages(1, &[]).await;
    let records = Vec::from_iter((0..=JOBS).map(|n| record(1, n.to_string().as_bytes())));
    let mut wire = broker.connect().await;
    assert_eq!(wire.produce("t", 0, batch(&records)).await.0, 0);
    let client = &broker.client;
    let mut one = worker(client).await;
    let mut job = next(&mut one).await;
    let before = commits(client).await;
    for offset in 1..JOBS {
        one.accept_and_take_next(job).await.unwrap();
        job = next(&mut one).await;
        assert_eq!(
            (job.offset, job.text()),
            (offset, Some(&*offset.to_string()))
        );
    }
    one.accept_and_take_next(job).await.unwrap();
    assert_eq!(commits(client).await - before, JOBS);
    let busy = state(client, "q").await;
    assert_eq!((busy.accepted, busy.in_flight), (JOBS, 1));

    one.close().await.unwrap();
    let mut two = worker(client).await;
    let last = next(&mut two).await;
    assert_eq!((last.offset, last.deliveries), (JOBS, 1));
    let released = two.acknowledge_and_take_next(vec![last], Verdict::Release, 5);
    released.await.remove(0).unwrap();
    let last = next(&mut two).await;
    assert_eq!((last.offset, last.deliveries), (JOBS, 2));
    two.accept_and_take_next(last).await.unwrap();
    assert_nothing_left(&mut two).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_acknowledgement_has_an_outcome_whatever_becomes_of_the_receiving() {
    use QueueOutcome::*;
    let broker = with_messages(1, &["a", "b", "c"]).await;
    let (client, queues) = (&broker.client, broker.client.queues());
    let mut first = receive(&[]);
    first.max_messages = 3;
    assert_eq!(
        summary(&queues.receive(first).await.unwrap()),
        (vec![], vec![0, 1, 2])
    );

    let mut stranger = receive(&[0, 1]);
    stranger.acknowledgements[1].topic = "dead".into();
    let mut undecided = receive(&[0, 1]);
    undecided.acknowledgements[1].action = 0;
    for refused in [stranger, undecided, receive(&[0; 1001])] {
        assert_eq!(reason(queues.receive(refused).await), "INVALID_ARGUMENT");
    }

    let mut mixed = receive(&[1, 1, 0, 0, 7]);
    mixed.acknowledgements[0].partition = 9;
    mixed.acknowledgements[1].topic_id = u64::MAX;
    // A reply that waited for a message would come too late.
    let reply = timeout(Duration::from_secs(15), queues.receive(mixed)).await;
    let outcomes = vec![Failed, NotHeld, Committed, NotHeld, NotHeld];
    assert_eq!(summary(&reply.unwrap().unwrap()), (outcomes, vec![]));

    produce(client, "t", &["d"]).await;
    configure(client, "q", |to| to.topics = Some("dead".into()))
        .await
        .unwrap();
    let reply = queues.receive(receive(&[1])).await.unwrap();
    assert_eq!(summary(&reply), (vec![Committed], vec![]));
    assert_eq!(
        reason(queues.receive(receive(&[])).await),
        "PERMISSION_DENIED"
    );
    let left = queues.describe("q").await.unwrap().partitions;
    let left = left
        .iter()
        .map(|one| (&*one.topic, one.accepted, one.in_flight));
    assert_eq!(Vec::from_iter(left), [("dead", 0, 0), ("t", 2, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_has_left_through_another_node_joins_again() {
    let broker = with_messages(3, &["a", "b", "c"]).await;
    let (mut here, mut there) = (raw(&broker, 0).await, raw(&broker, 1).await);
    let queues = broker.client.queues();
    let members = async || queues.describe("q").await.unwrap().members.len();
    eventually!("a message is received", {
        here.receive(receive(&[]))
            .await
            .ok()?
            .into_inner()
            .messages
            .pop()
    })
    .await;
    for accepted in [&[][..], &[0]] {
        let join = v1::JoinQueueRequest { worker: member() };
        here.join(join).await.unwrap();
        let leave = v1::LeaveQueueRequest { worker: member() };
        there.leave(leave).await.unwrap();
        assert_eq!(members().await, 0);
        let reply = here.receive(receive(accepted)).await.unwrap().into_inner();
        assert!(reply.outcomes().all(|one| one == QueueOutcome::NotHeld));
        eventually!("the worker is listed", (members().await == 1).then_some(())).await;
    }
}

const IGNORES: u8 = 0;
const LOSES_REQUEST: u8 = 1;
const LOSES_REPLY: u8 = 2;
const REFUSES: u8 = 3;

/// Passes calls on to a node, but mistreats a Receive that has acknowledgements.
struct Relay {
    node: Raw,
    fault: Arc<AtomicU8>,
}

macro_rules! relay {
    ($($method:ident($request:ident) -> $response:ident,)*) => {
        #[tonic::async_trait]
        impl QueueService for Relay {
            async fn receive(
                &self,
                request: Request<v1::ReceiveRequest>,
            ) -> Result<Response<v1::ReceiveResponse>, Status> {
                self.mistreat(request.into_inner()).await.map(Response::new)
            }

            $(async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                self.node.clone().$method(request.into_inner()).await
            })*
        }
    };
}

relay! {
    join(JoinQueueRequest) -> JoinQueueResponse,
    acknowledge(AcknowledgeRequest) -> AcknowledgeResponse,
    leave(LeaveQueueRequest) -> LeaveQueueResponse,
    describe(DescribeQueueRequest) -> QueueDescription,
    configure(ConfigureQueueRequest) -> QueueSettings,
    reset(ResetQueueRequest) -> SeekGroupResponse,
    retry(RetryQueueRequest) -> RetryQueueResponse,
    accept_loss(AcceptLossRequest) -> AcceptLossResponse,
}

impl Relay {
    async fn mistreat(
        &self,
        mut request: v1::ReceiveRequest,
    ) -> Result<v1::ReceiveResponse, Status> {
        let has_acks = !request.acknowledgements.is_empty();
        let fault = has_acks.then(|| self.fault.load(Ordering::Relaxed));
        match fault {
            Some(IGNORES) => {
                assert_eq!(request.max_wait_ms, 0, "it would delay the acknowledgement");
                request.acknowledgements.clear();
            }
            Some(LOSES_REQUEST) => return Err(Status::unavailable("lost")),
            Some(REFUSES) => {
                let mut refusal = Status::unavailable("another partition has no leader");
                let reason = "NO_LEADER".parse().unwrap();
                refusal.metadata_mut().insert("imprint-reason", reason);
                return Err(refusal);
            }
            _ => {}
        }
        let mut reply = self.node.clone().receive(request).await?.into_inner();
        // Or the client would call that node.
        reply.leader = None;
        match fault {
            Some(LOSES_REPLY) => Err(Status::unavailable("lost")),
            _ => Ok(reply),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_that_a_reply_does_not_confirm_is_sent_on_its_own() {
    let broker = with_messages(1, &["a", "b", "c", "d"]).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let fault = Arc::new(AtomicU8::new(IGNORES));
    let relay = QueueServiceServer::new(Relay {
        node: raw(&broker, 0).await,
        fault: Arc::clone(&fault),
    });
    let server = transport::Server::builder().add_service(relay);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let client = Client::connect(&[address], ClientOptions::default()).unwrap();
    let mut worker = worker(&client).await;
    for (mistreatment, accepted, in_flight) in [
        (IGNORES, 1, 1),
        (LOSES_REQUEST, 2, 0),
        (REFUSES, 3, 0),
        (LOSES_REPLY, 4, 0),
    ] {
        fault.store(mistreatment, Ordering::Relaxed);
        let job = next(&mut worker).await;
        match (mistreatment, worker.accept_and_take_next(job).await) {
            (IGNORES | LOSES_REQUEST | REFUSES, Ok(())) => {}
            (LOSES_REPLY, Err(AckError::Unknown(_))) => {}
            unexpected => panic!("{unexpected:?}"),
        }
        let now = state(&broker.client, "q").await;
        assert_eq!((now.accepted, now.in_flight), (accepted, in_flight));
    }
}
