//! One group under seeded joins, leaves, crashes, lost responses, slow revocations, changing topics and new coordinators. Its
//! clients use the consumer protocol or the classic one, eager or cooperative. What they really read is what is checked.

use super::*;
use crate::consumer_groups::{
    Protocol, TopicSlots,
    classic::{ClassicJoin, ClassicLeave, ClassicMember, ClassicSync, Phase, consumer_protocol},
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use std::collections::BTreeMap;

/// Classic clients subscribe only to the first two, which are never deleted.
const NAMES: [&str; 3] = ["x", "y", "z"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Consumer,
    Eager,
    Cooperative,
}

/// What a classic client does next.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Next {
    Join,
    AwaitJoin,
    Sync,
    Heartbeat,
}

#[derive(Debug, Clone)]
struct Client {
    kind: Kind,
    instance_id: String,
    topics: BTreeSet<String>,
    epoch: i32,
    next: Next,
    assigned: BTreeSet<Partition>,
    /// For a while also what it must give up.
    reads: BTreeSet<Partition>,
}

struct World {
    draw: StdRng,
    state: GroupsState,
    topics: BTreeMap<String, TopicFacts>,
    clients: BTreeMap<String, Client>,
    /// Numbers clients and topics.
    serial: u64,
    /// Responses are lost and revocations are slow.
    is_faulty: bool,
    protocol: Protocol,
    conversions: usize,
    writes: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let topics = (1..).zip(NAMES);
        Self {
            draw: StdRng::seed_from_u64(seed),
            state: match seed % 4 {
                0 => GroupsState::default(),
                _ => GroupsState::with_kafka_parity(),
            },
            topics: topics
                .map(|(id, name)| (name.to_owned(), topic(name, id, 3)))
                .collect(),
            clients: BTreeMap::new(),
            serial: 10,
            is_faulty: true,
            protocol: Protocol::Native,
            conversions: 0,
            writes: 0,
        }
    }

    fn fault(&mut self, chance: f64) -> bool {
        self.is_faulty && self.draw.random_bool(chance)
    }

    fn apply(&mut self, command: Bytes) -> Result<(), Reason> {
        let had_members = self.members() > 0;
        let result = apply(&mut self.state, command);
        self.writes += 1;
        if let Some(group) = self.state.group(GROUP) {
            let protocol = group.membership().protocol();
            self.conversions += usize::from(had_members && protocol != self.protocol);
            self.protocol = protocol;
            let mut owned = BTreeSet::new();
            for member in group.consumer.members.values() {
                assert!(member.epoch <= group.consumer.epoch);
                assert!(member.owned().all(|one| owned.insert(*one)), "{group:#?}");
            }
        }
        result
    }

    fn members(&self) -> usize {
        let group = self.state.group(GROUP);
        group.map_or(0, |group| group.member_count())
    }

    fn facts(&self, names: &BTreeSet<String>) -> Vec<TopicFacts> {
        names
            .iter()
            .filter_map(|name| self.topics.get(name).cloned())
            .collect()
    }

    fn subscription(&mut self, kind: Kind) -> BTreeSet<String> {
        let names = &NAMES[..if kind == Kind::Consumer { 3 } else { 2 }];
        let count = self.draw.random_range(1..=names.len());
        let names = names.iter().map(|name| (*name).to_owned());
        names.sample(&mut self.draw, count).into_iter().collect()
    }

    fn start(&mut self, instance_id: String) {
        let kinds = [Kind::Consumer, Kind::Eager, Kind::Cooperative];
        let kind = kinds.into_iter().choose(&mut self.draw).unwrap();
        let client = Client {
            kind,
            instance_id,
            topics: self.subscription(kind),
            epoch: JOIN,
            next: Next::Join,
            assigned: BTreeSet::new(),
            reads: BTreeSet::new(),
        };
        self.serial += 1;
        self.clients.insert(format!("m{}", self.serial), client);
    }

    /// The client leaves, restarts under its instance id, or crashes and expires.
    fn stop(&mut self, id: &str) {
        let client = self.clients.remove(id).unwrap();
        let restarts = !client.instance_id.is_empty() && client.epoch != JOIN && self.draw.random();
        if client.kind == Kind::Consumer && (restarts || self.draw.random()) {
            let leave = beat(id, if restarts { STATIC_LEAVE } else { LEAVE });
            self.apply(leave.encode()).ok();
        }
        if restarts {
            self.start(client.instance_id);
            let (id, mut successor) = self
                .clients
                .remove_entry(&format!("m{}", self.serial))
                .unwrap();
            self.run(&id, &mut successor);
            self.clients.insert(id, successor);
        }
        self.apply(ClassicLeave::expiry(GROUP, vec![id.to_owned()], 0))
            .unwrap();
    }

    /// The timeout of one step of the rebalance. The members that it removes have stopped.
    fn time_out(&mut self) {
        let timeouts = |state: &GroupsState| {
            Some(
                state
                    .mixed_group(GROUP)?
                    .membership()
                    .rebalance_timeouts(GROUP),
            )
        };
        let Some((_, command)) = timeouts(&self.state).and_then(|mut all| all.pop()) else {
            return;
        };
        let before = self.members();
        self.apply(command).unwrap();
        assert_eq!(self.members(), before - 1);
        let sessions = self
            .state
            .group(GROUP)
            .map(|group| group.membership().sessions());
        let sessions = sessions.unwrap_or_default();
        self.clients
            .retain(|id, _| sessions.iter().any(|(member, _)| *member == id));
    }

    fn change_topic(&mut self) {
        let name = NAMES.into_iter().choose(&mut self.draw).unwrap();
        self.serial += 1;
        match self.topics.remove(name) {
            Some(old) if name == "z" => follow(&mut self.state, &[], &[old.topic_id]).unwrap(),
            old => {
                let grown = old.map(|old| topic(name, old.topic_id, 9.min(old.partitions + 1)));
                let new = grown.unwrap_or_else(|| topic(name, self.serial, 4));
                self.topics.insert(name.to_owned(), new);
            }
        }
    }

    fn follow(&mut self) {
        let topics: Vec<_> = self.topics.values().cloned().collect();
        follow(&mut self.state, &topics, &[]).unwrap();
    }

    fn step(&mut self) {
        let id = self.clients.keys().choose(&mut self.draw).cloned();
        match (self.draw.random_range(0..100), id) {
            (0..5, _) if self.clients.len() < 5 => {
                let name = self
                    .draw
                    .random_bool(0.4)
                    .then(|| format!("i{}", self.serial));
                self.start(name.unwrap_or_default());
            }
            (5..9, Some(id)) => self.stop(&id),
            (9, _) => self.time_out(),
            (10, _) => self.change_topic(),
            (11..15, _) => self.follow(),
            (15, _) => {
                let restored = GroupsState::restore(self.state.snapshot()).unwrap();
                assert_eq!(restored, self.state);
            }
            (16..18, Some(id)) if self.clients[&id].kind == Kind::Consumer => {
                let topics = self.subscription(Kind::Consumer);
                self.clients.get_mut(&id).unwrap().topics = topics;
            }
            (_, Some(id)) => self.turn(&id),
            (_, None) => {}
        }
    }

    fn turn(&mut self, id: &str) {
        let mut client = self.clients.remove(id).unwrap();
        self.run(id, &mut client);
        for (other_id, other) in &self.clients {
            let shared: Vec<_> = other.reads.intersection(&client.reads).collect();
            let group = self.state.group(GROUP);
            assert!(
                shared.is_empty(),
                "{id} and {other_id} read {shared:?}: {client:?} {other:?} {group:#?}"
            );
        }
        self.clients.insert(id.to_owned(), client);
    }

    fn run(&mut self, id: &str, client: &mut Client) {
        if client.reads != client.assigned && !self.fault(0.6) {
            client.reads.clone_from(&client.assigned);
            client.next = Next::Join;
        }
        let result = match (client.kind, client.next) {
            (Kind::Consumer, _) => self.heartbeat(id, client),
            (_, Next::Heartbeat) => self.classic_heartbeat(id, client),
            (_, Next::Join) => self.classic_join(id, client),
            (_, Next::AwaitJoin) => self.await_join(id, client),
            (_, Next::Sync) => self.classic_sync(id, client),
        };
        match result {
            Ok(()) => {}
            Err(Reason::Stale) => client.next = Next::Join,
            // It missed two responses in a row.
            Err(Reason::StaleGeneration) => {
                (client.assigned, client.reads) = Default::default();
                (client.epoch, client.next) = (JOIN, Next::Join);
            }
            Err(other) => panic!("{id}: {other:?}: {client:?} {:#?}", self.state.group(GROUP)),
        }
    }

    fn heartbeat(&mut self, id: &str, client: &mut Client) -> Result<(), Reason> {
        let beat = ConsumerHeartbeat {
            epoch: client.epoch,
            instance_id: client.instance_id.clone(),
            topics: Some(client.topics.clone()),
            owned: Some(client.reads.clone()),
            assignor: client.topics.contains("z").then(|| "range".to_owned()),
            ..join(id, &self.facts(&client.topics))
        };
        if self.state.is_changed_by(&beat).map_err(reason)? {
            self.apply(beat.encode())?;
        }
        if !self.fault(0.15) {
            let member = member(&self.state, id);
            client.epoch = member.epoch;
            client.assigned = member.assigned.into_keys().collect();
            client.reads.extend(&client.assigned);
        }
        Ok(())
    }

    fn classic_heartbeat(&self, id: &str, client: &mut Client) -> Result<(), Reason> {
        let sender = identity(id, client.epoch);
        let must_rejoin = match self.state.mixed_group(GROUP) {
            Some(group) => group.consumer.must_rejoin(&sender),
            None => self
                .state
                .classic_member(GROUP, &sender)
                .map(|group| group.preparing),
        };
        // A client finishes a revocation before it rejoins.
        if must_rejoin.map_err(reason)? && client.reads == client.assigned {
            client.next = Next::Join;
        }
        Ok(())
    }

    fn classic_join(&mut self, id: &str, client: &mut Client) -> Result<(), Reason> {
        if client.kind == Kind::Eager {
            (client.assigned, client.reads) = Default::default();
        }
        let owned = self.encode(&client.reads);
        // The owned partitions follow the user data, and are encoded like an assignment.
        let metadata = [
            &consumer_protocol::encode_subscription(&client.topics)[..],
            &owned[2..],
        ];
        let join = ClassicCommand::Join(ClassicJoin {
            group: GROUP.to_owned(),
            member_id: id.to_owned(),
            is_new: client.epoch == JOIN,
            protocol_type: consumer_protocol::PROTOCOL_TYPE.to_owned(),
            member: ClassicMember {
                instance_id: client.instance_id.clone(),
                protocols: vec![("any".to_owned(), metadata.concat().into())],
                ..ClassicMember::default()
            },
        });
        client.next = Next::AwaitJoin;
        self.apply(join.encode())
    }

    fn await_join(&self, id: &str, client: &mut Client) -> Result<(), Reason> {
        let group = self.state.group(GROUP).unwrap();
        let (generation, rejoins) = match group.consumer.members.get(id) {
            Some(member) => (member.epoch, member.client.waiting),
            None if group.classic.members[id].waiting => return Ok(()),
            None => (group.classic.generation, group.classic.preparing),
        };
        if rejoins {
            return Err(Reason::Stale);
        }
        (client.epoch, client.next) = (generation, Next::Sync);
        Ok(())
    }

    fn classic_sync(&mut self, id: &str, client: &mut Client) -> Result<(), Reason> {
        let sender = identity(id, client.epoch);
        let assignment = match self.state.mixed_group(GROUP) {
            Some(group) => group.mixed_sync(&sender).map_err(reason)?.1,
            None => {
                let group = self.state.classic_member(GROUP, &sender).map_err(reason)?;
                match group.phase() {
                    Phase::Stable => group.members[id].assignment.clone(),
                    Phase::Completing if group.leader == id => return self.lead(sender),
                    Phase::Completing => return Ok(()),
                    _ => return Err(Reason::Stale),
                }
            }
        };
        let named = consumer_protocol::assignment(&assignment).unwrap_or_default();
        let by_id = named
            .into_iter()
            .map(|(name, at)| (self.topics[name].topic_id, at));
        client.assigned = by_id.collect();
        client.reads.extend(&client.assigned);
        client.next = Next::Heartbeat;
        Ok(())
    }

    /// Assigns round robin, without the partitions that another member has reported as its own.
    fn lead(&mut self, leader: Identity) -> Result<(), Reason> {
        let group = self.state.group(GROUP).unwrap();
        let members = &group.classic.members;
        let topics = [&self.topics["x"], &self.topics["y"]];
        let mut targets = BTreeMap::<&String, BTreeSet<Partition>>::new();
        for topic in topics {
            let subscribes = |member| {
                Subscription::of_classic(member)
                    .unwrap()
                    .topics
                    .contains(&topic.name)
            };
            let readers = members.iter().filter(|(_, member)| subscribes(member));
            for (index, (id, _)) in (0..topic.partitions).zip(readers.cycle()) {
                let mut others = members.iter().filter(|(other, _)| *other != id);
                let owns = |member: &ClassicMember| {
                    let owned = consumer_protocol::owned(&member.protocols[0].1).unwrap();
                    owned.contains(&(topic.name.as_str(), index))
                };
                if !others.any(|(_, other)| owns(other)) {
                    targets
                        .entry(id)
                        .or_default()
                        .insert((topic.topic_id, index));
                }
            }
        }
        let assignments = targets
            .into_iter()
            .map(|(id, target)| (id.clone(), self.encode(&target)));
        let sync = ClassicCommand::Sync(ClassicSync {
            group: GROUP.to_owned(),
            leader,
            assignments: assignments.collect(),
            topics: topics.map(TopicFacts::clone).to_vec(),
        });
        self.apply(sync.encode())
    }

    fn encode(&self, partitions: &BTreeSet<Partition>) -> Bytes {
        let topics = self.topics.values().map(|topic| {
            let of_topic = partitions.iter().filter(|(id, _)| *id == topic.topic_id);
            TopicSlots {
                topic: topic.name.clone(),
                partitions: of_topic.map(|(_, index)| *index).collect(),
            }
        });
        consumer_protocol::encode_assignment(&topics.collect::<Vec<_>>())
    }

    fn round(&mut self) {
        for id in Vec::from_iter(self.clients.keys().cloned()) {
            self.turn(&id);
        }
    }

    /// Without faults the group becomes stable, every subscribed partition is read, and nothing more is written.
    fn settle(&mut self) {
        self.is_faulty = false;
        for _ in 0..40 {
            self.follow();
            self.round();
        }
        let writes = self.writes;
        self.round();
        assert_eq!(self.writes, writes, "{:#?}", self.state.group(GROUP));
        assert_eq!(self.members(), self.clients.len());
        if let Some(group) = self.state.mixed_group(GROUP) {
            assert_eq!(group.membership().summary().state, "Stable", "{group:#?}");
            let clients = || self.clients.values();
            assert!(clients().any(|client| client.kind == Kind::Consumer));
            let names = clients().flat_map(|client| client.topics.clone()).collect();
            let partitions: u32 = self.facts(&names).iter().map(|one| one.partitions).sum();
            let read: usize = clients().map(|client| client.reads.len()).sum();
            assert_eq!(read, partitions as usize, "{:?} {group:#?}", self.clients);
        }
        self.is_faulty = true;
    }
}

fn reason(refusal: Refusal) -> Reason {
    refusal.reason
}

#[test]
fn no_partition_has_two_readers_while_members_of_both_protocols_come_and_go() {
    let mut conversions = 0;
    for seed in 0..40 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..5 {
            (0..300).for_each(|_| world.step());
            world.settle();
        }
        conversions += world.conversions;
    }
    assert!(conversions > 100, "only {conversions} conversions");
}
