//! An operator who changes members, replicas and leaders at random, without waiting for earlier changes.

use imprint_client::{ClientError, NewTopic, v1};

use super::{Actor, sleep};
use crate::history::note;
use crate::world::{Host, PEER_PORT};

/// It gains partitions. No client writes to it.
const GROWING: &str = "growing";
/// One wrong clock must stay a minority.
const MIN_MEMBERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operator {
    /// Machines 1 to this exist.
    pub machines: u64,
    pub min_replication: u64,
}

impl Operator {
    /// Returns once the workload is over and every change is complete.
    pub async fn run(self, actor: &Actor) {
        while actor.next_turn(50..900).await {
            if let Err(error) = self.act(actor).await {
                note!("{actor} operation failed: {error}");
            }
        }
        loop {
            match unfinished(actor).await {
                Ok(None) => return,
                Ok(Some(what)) => note!("{actor} waits for {what}"),
                Err(error) => note!("{actor} waits: {error}"),
            }
            sleep(300).await;
        }
    }

    async fn act(self, actor: &Actor) -> Result<(), ClientError> {
        let (admin, rng) = (actor.client.admin(), &actor.rng);
        let partition = rng.pick(&actor.model().partitions());
        let members = members(actor).await?;
        let active = members.iter().filter(|member| member.state == "active");
        let mut nodes: Vec<u64> = active.map(|member| member.node_id).collect();
        let (node, topic) = (rng.pick(&members).node_id, &partition.topic);
        let unused = (1..=self.machines)
            .map(Host)
            .find(|host| !actor.model().admitted.contains(host));
        macro_rules! run {
            ($method:ident($($argument:expr),*)) => {{
                note!("{actor} {}{:?}", stringify!($method), ($(&$argument,)*));
                admin.$method($($argument),*).await?;
            }};
        }
        match (rng.within(0..16), unused) {
            (0..5, Some(spare)) => {
                run!(add_member(
                    spare.0,
                    format!("{spare}:{PEER_PORT}").as_str(),
                    false
                ));
                actor.model().admitted.insert(spare);
            }
            (3..7, _)
                if nodes.contains(&node)
                    && actor.model().staying_without(Host(node)) >= MIN_MEMBERS =>
            {
                actor.model().asked_to_leave.insert(Host(node));
                run!(remove_member(node, false));
            }
            (7, _) if rng.one_in(2) => run!(cancel_moves("", Vec::<u32>::new(), false)),
            (7, _) => run!(cancel_member_removal(node, false)),
            (8 | 9, _) => {
                let replication = rng.within(self.min_replication..5) as u32;
                run!(set_replication(topic, replication, false));
            }
            (10, _) => run!(transfer_leader(topic, partition.index, Some(node), false)),
            (11, _) if rng.one_in(2) => run!(drain(node, false)),
            (11, _) => run!(undrain(node)),
            (12, _) => {
                let plan = admin.plan_rebalance().await?;
                let moves: Vec<_> = plan
                    .moves
                    .into_iter()
                    .map(|one| v1::ReplicaAssignment {
                        topic: one.topic,
                        partition: one.partition,
                        nodes: one.to_nodes,
                    })
                    .collect();
                run!(move_replicas(moves, false));
            }
            (13, _) if rng.one_in(2) => {
                let rate: u64 = rng.pick(&[0, 256 << 10, 4 << 20]);
                run!(set_move_throttle(rate));
            }
            (13, _) => {
                let total = growing_topic(actor).await?.partitions.len() as u32 + 1;
                run!(add_partitions(GROWING, total, false));
            }
            _ => {
                let size = admin.get_topic(topic).await?.replication as usize;
                while nodes.len() > size {
                    nodes.swap_remove(rng.index(nodes.len()));
                }
                let moves = vec![v1::ReplicaAssignment {
                    topic: topic.clone(),
                    partition: partition.index,
                    nodes,
                }];
                run!(move_replicas(moves, false));
            }
        }
        Ok(())
    }
}

async fn growing_topic(actor: &Actor) -> Result<v1::Topic, ClientError> {
    let admin = actor.client.admin();
    let new = NewTopic {
        name: GROWING.into(),
        partitions: 1,
        ..NewTopic::default()
    };
    match admin.get_topic(GROWING).await {
        Ok(topic) => Ok(topic),
        Err(_) => admin.create_topic(new).await,
    }
}

/// Also starts the machine of a member whose addition had an unknown outcome.
async fn members(actor: &Actor) -> Result<Vec<v1::ClusterMember>, ClientError> {
    let members = actor.call(actor.client.admin().list_members()).await?;
    actor
        .model()
        .admitted
        .extend(members.iter().map(|member| Host(member.node_id)));
    Ok(members)
}

pub(super) async fn unfinished(actor: &Actor) -> Result<Option<String>, ClientError> {
    let mut members = members(actor).await?;
    members.retain(|member| member.state != "active");
    let moves = actor.call(actor.client.admin().list_moves()).await?.moves;
    Ok((!members.is_empty() || !moves.is_empty()).then(|| format!("{members:?} {moves:?}")))
}
