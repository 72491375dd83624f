//! Groups under random joins, leaves, crashes, late and lost heartbeats, commits of any generation, topics that grow and go, and
//! new coordinators, from seeds. Members behave as the contract tells them; what they really read is what is checked.

use super::super::*;
use crate::failure::Reason;
use imprint_proto::envelope;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::time::Instant;

const SESSION_MS: u64 = 6_000;
/// A partition of a certain topic, not of the next one of that name.
type Place = (u64, u32);

/// What a coordinator has answered.
#[derive(Debug, Clone, PartialEq)]
struct Told {
    generation: u64,
    share: BTreeSet<Place>,
}

/// A member as it sees itself.
#[derive(Debug, Default)]
struct Client {
    generation: u64,
    share: BTreeSet<Place>,
    /// What it really reads: for a while also what it has to let go of.
    reads: BTreeSet<Place>,
    /// When it sent the last heartbeat that was answered.
    sent_ms: u64,
}

#[derive(Debug)]
enum Letter {
    /// To the coordinator: member, when it was sent, generation, what it holds.
    Heartbeat(String, u64, u64, BTreeSet<Place>),
    /// To a member: when it had asked, and the answer; `None`: it isn't one any more.
    Answer(String, u64, Option<Told>),
}

struct World {
    draw: StdRng,
    now_ms: u64,
    state: GroupsState,
    sessions: Sessions,
    clients: BTreeMap<String, Client>,
    born: u32,
    /// Topics by name, as the controller has them.
    topics: BTreeMap<String, TopicFacts>,
    next_topic: u64,
    letters: VecDeque<(u64, Letter)>,
    committed: BTreeMap<Place, u64>,
    /// Who became owner of what in which generation.
    owners: BTreeMap<(Place, u64), String>,
    /// What each member was to read in each generation.
    shares: BTreeMap<(String, u64), BTreeSet<Place>>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            draw: StdRng::seed_from_u64(seed),
            now_ms: 0,
            state: GroupsState::default(),
            sessions: Sessions::new(1, Instant::now()),
            clients: BTreeMap::new(),
            born: 0,
            topics: BTreeMap::new(),
            next_topic: 1,
            letters: VecDeque::new(),
            committed: BTreeMap::new(),
            owners: BTreeMap::new(),
            shares: BTreeMap::new(),
        };
        for name in ["x", "y"] {
            world.make_topic(name);
        }
        world
    }

    fn make_topic(&mut self, name: &str) {
        let facts = TopicFacts {
            name: name.to_owned(),
            topic_id: self.next_topic,
            partitions: self.draw.random_range(1..=6),
        };
        self.next_topic += 1;
        self.topics.insert(name.to_owned(), facts);
    }

    fn apply(&mut self, command: Command) -> Answer {
        // As it would be read from the log.
        let command = Command::decode(command.encode()).expect("its own");
        let answer = self.state.apply(&command, self.now_ms * 1000);
        self.check();
        answer
    }

    /// The group, seen by its members' ids: (place, owner, since, committed offset).
    fn slots(&self) -> Vec<(Place, Option<String>, u64, Option<u64>)> {
        let Some(group) = self.state.group("g") else {
            return Vec::new();
        };
        let slots = group.slots().map(|(_, topic, at, slot)| {
            let owner = slot.owner.map(|owner| group.members[&owner].id.clone());
            let committed = slot.committed.as_ref().map(|c| c.next_offset);
            ((topic.topic_id, at), owner, slot.since, committed)
        });
        slots.collect()
    }

    fn told(&self, id: &str) -> Option<Told> {
        let group = self.state.group("g")?;
        let (number, member) = group.member(id).ok()?;
        let share = group
            .share(number)
            .map(|(_, topic, at)| (topic.topic_id, at));
        Some(Told {
            generation: member.generation,
            share: share.collect(),
        })
    }

    fn check(&mut self) {
        for (place, owner, since, committed) in self.slots() {
            if let Some(owner) = owner {
                let first = self.owners.entry((place, since)).or_insert(owner.clone());
                assert_eq!(
                    *first, owner,
                    "{place:?} has two owners in generation {since}"
                );
            }
            let known = self.committed.get(&place).copied();
            assert!(
                committed >= known,
                "{place:?} fell from {known:?} to {committed:?}"
            );
        }
        let ids: Vec<String> = self.clients.keys().cloned().collect();
        for id in ids {
            if let Some(told) = self.told(&id) {
                let key = (id, told.generation);
                let first = self.shares.entry(key).or_insert(told.share.clone());
                assert_eq!(*first, told.share, "another share in the same generation");
            }
        }
        if self.draw.random_ratio(1, 16) {
            assert_eq!(self.state, self.restored(), "a snapshot holds all of it");
        }
    }

    fn restored(&self) -> GroupsState {
        let bytes = envelope::encode_checked(&self.state.to_record());
        GroupsState::from_record(envelope::decode_checked(bytes).expect("its own"))
    }

    /// No partition is read by two, whatever the state says.
    fn check_readers(&self) {
        let mut reads = BTreeMap::new();
        for (id, client) in &self.clients {
            for place in &client.reads {
                let other = reads.insert(*place, id);
                assert_eq!(other, None, "{place:?} is read by {other:?} and {id}");
            }
        }
    }

    fn join(&mut self) {
        self.born += 1;
        let id = format!("m{}", self.born);
        let reads = match self.draw.random_range(0..4) {
            0 => vec!["x"],
            1 => vec!["y"],
            _ => vec!["x", "y"],
        };
        let topics = reads
            .into_iter()
            .filter_map(|name| self.topics.get(name).cloned());
        let join = Command::Join(JoinGroup {
            group: "g".into(),
            member_id: id.clone(),
            static_name: String::new(),
            client: "test".into(),
            session_timeout_ms: SESSION_MS as u32,
            topics: topics.collect(),
            host: String::new(),
        });
        self.clients.insert(id.clone(), Client::default());
        assert_eq!(self.apply(join).done, Ok(()));
        self.sessions.hear("g", &id, self.now_ms);
        let told = self.told(&id);
        self.send(Letter::Answer(id, self.now_ms, told));
    }

    /// A letter arrives after a while, or never.
    fn send(&mut self, letter: Letter) {
        if self.draw.random_ratio(1, 10) {
            return;
        }
        let late = self.draw.random_ratio(1, 8);
        let takes = self.draw.random_range(0..if late { 4000 } else { 100 });
        self.letters.push_back((self.now_ms + takes, letter));
    }

    fn deliver(&mut self) {
        let now = self.now_ms;
        let (due, rest) = self.letters.drain(..).partition(|(at, _)| *at <= now);
        self.letters = rest;
        let due: VecDeque<(u64, Letter)> = due;
        for (_, letter) in due {
            match letter {
                Letter::Heartbeat(id, sent, generation, holds) => {
                    self.heartbeat(id, sent, generation, &holds);
                }
                Letter::Answer(id, asked, told) => self.hear(&id, asked, told),
            }
        }
    }

    fn heartbeat(&mut self, id: String, sent: u64, generation: u64, holds: &BTreeSet<Place>) {
        let let_go = self.state.group("g").and_then(|group| {
            let (number, _) = group.member(&id).ok()?;
            let name = |topic_id| group.topics.iter().find(|(_, t)| t.topic_id == topic_id);
            let holds = holds
                .iter()
                .filter_map(|(id, at)| Some((name(*id)?.0.as_str(), *at)));
            Some(group.let_go(number, generation, &holds.collect()))
        });
        if let_go.is_some() {
            self.sessions.hear("g", &id, self.now_ms);
        }
        if let Some(partitions) = let_go.filter(|partitions| !partitions.is_empty()) {
            self.apply(Command::Release(ReleasePartitions {
                group: "g".into(),
                member_id: id.clone(),
                generation,
                partitions,
            }));
        }
        let told = self.told(&id);
        self.send(Letter::Answer(id, sent, told));
    }

    fn hear(&mut self, id: &str, asked: u64, told: Option<Told>) {
        let Some(client) = self.clients.get_mut(id) else {
            return;
        };
        let Some(told) = told else {
            self.clients.remove(id);
            return;
        };
        client.sent_ms = client.sent_ms.max(asked);
        if told.generation > client.generation {
            client.generation = told.generation;
            client.reads.extend(&told.share);
            client.share = told.share;
        }
    }

    fn live(&mut self) {
        let now = self.now_ms;
        // Whoever wasn't answered for a session takes its partitions for lost.
        self.clients
            .retain(|_, client| now - client.sent_ms < SESSION_MS || client.generation == 0);
        let ids: Vec<String> = self.clients.keys().cloned().collect();
        for id in ids {
            let lets_go = self.draw.random_ratio(1, 3);
            let client = self.clients.get_mut(&id).expect("listed");
            if lets_go {
                client.reads = client.reads.intersection(&client.share).copied().collect();
            }
            let (generation, holds) = (client.generation, client.reads.clone());
            if self.draw.random_ratio(1, 2) {
                self.send(Letter::Heartbeat(id, now, generation, holds));
            }
        }
    }

    /// Somebody commits anything; whether it counts follows from who became the owner when.
    fn commit(&mut self) {
        let Some((place, owner, since, committed)) =
            self.slots().into_iter().choose(&mut self.draw)
        else {
            return;
        };
        let Some((id, generation)) = self.shares.keys().cloned().choose(&mut self.draw) else {
            return;
        };
        let topic = self.topics.values().find(|topic| topic.topic_id == place.0);
        let Some(topic) = topic.cloned() else { return };
        let next_offset = self.draw.random_range(0..1000);
        let is_member = self.told(&id).is_some();
        let answer = self.apply(Command::Commit(CommitOffsets {
            group: "g".into(),
            member_id: id.clone(),
            generation,
            seek: false,
            topics: vec![TopicOffsets {
                topic,
                offsets: vec![NewOffset {
                    partition: place.1,
                    next_offset,
                    metadata: "m".repeat(next_offset as usize % 7),
                }],
            }],
        }));
        let found = match answer.done {
            Ok(()) => answer.offsets[0].clone(),
            refused => refused,
        };
        let found = found.map_err(|refusal| refusal.reason);
        let expected = if !is_member {
            Err(Reason::UnknownMember)
        } else if owner.is_some() && generation < since {
            Err(Reason::StaleGeneration)
        } else if owner != Some(id) {
            Err(Reason::NotOwner)
        } else if committed > Some(next_offset) {
            Err(Reason::CommitBehind)
        } else {
            self.committed.insert(place, next_offset);
            Ok(())
        };
        assert_eq!(found, expected);
    }

    fn change_topics(&mut self) {
        let name = ["x", "y"][self.draw.random_range(0..2)];
        match self.topics.get_mut(name) {
            Some(topic) if self.draw.random_ratio(1, 3) => {
                let gone = topic.topic_id;
                self.committed.retain(|place, _| place.0 != gone);
                self.topics.remove(name);
                if self.draw.random_ratio(3, 4) {
                    self.make_topic(name);
                }
            }
            Some(topic) => topic.partitions += 1,
            None => self.make_topic(name),
        }
    }

    fn follow_topics(&mut self) {
        let Some(group) = self.state.group("g") else {
            return;
        };
        let known = |facts: &TopicFacts| {
            let topic = group.topics.get(&facts.name);
            let of = |topic: &Topic| (topic.topic_id, topic.slots.len());
            topic.is_some_and(|topic| of(topic) == (facts.topic_id, facts.partitions as usize))
        };
        let there = |name: &String| self.topics.contains_key(name);
        if self.topics.values().all(known) && group.topics.keys().all(there) {
            return;
        }
        let known: Vec<u64> = group.topics.values().map(|topic| topic.topic_id).collect();
        let there: BTreeSet<u64> = self.topics.values().map(|topic| topic.topic_id).collect();
        self.apply(Command::Follow(FollowTopics {
            group: "g".into(),
            topics: self.topics.values().cloned().collect(),
            gone: known.into_iter().filter(|id| !there.contains(id)).collect(),
        }));
    }

    fn coordinate(&mut self) {
        self.follow_topics();
        let silent = self.sessions.expired(&self.state, self.now_ms);
        for (group, member_ids) in silent {
            self.apply(Command::Leave(LeaveGroup { group, member_ids }));
        }
    }

    fn step(&mut self) {
        self.now_ms += self.draw.random_range(1..400);
        match self.draw.random_range(0..40) {
            0 | 1 if self.clients.len() < 8 => self.join(),
            2 => {
                let gone = self.clients.keys().cloned().choose(&mut self.draw);
                if let Some(id) = gone {
                    self.clients.remove(&id);
                    // Half of them say so, the others crash.
                    if self.draw.random() {
                        let member_ids = vec![id];
                        let group = "g".into();
                        self.apply(Command::Leave(LeaveGroup { group, member_ids }));
                    }
                }
            }
            3 => self.change_topics(),
            4 => {
                // Another node coordinates: it has the state from a snapshot, and has heard nobody.
                self.state = self.restored();
                self.sessions = Sessions::new(self.sessions.epoch + 1, Instant::now());
            }
            5..20 => self.commit(),
            _ => {}
        }
        self.turn();
    }

    fn turn(&mut self) {
        self.deliver();
        self.live();
        self.check_readers();
        self.coordinate();
    }

    /// Nothing happens any more but heartbeats: then everything has its place.
    fn settle(&mut self) {
        for _ in 0..120 {
            self.now_ms += 250;
            self.turn();
        }
        let Some(group) = self.state.group("g") else {
            assert!(self.clients.is_empty());
            return;
        };
        let mut loads: BTreeMap<&BTreeSet<String>, Vec<usize>> = BTreeMap::new();
        for (number, member) in &group.members {
            let load = group.share(*number).count();
            loads.entry(&member.reads).or_default().push(load);
            let client = &self.clients[&member.id];
            let told = self.told(&member.id).expect("a member");
            assert_eq!(
                client.reads, told.share,
                "{} reads what it is to read",
                member.id
            );
        }
        for loads in loads.values() {
            let (most, least) = (loads.iter().max(), loads.iter().min());
            assert!(most.expect("one") - least.expect("one") <= 1, "{loads:?}");
        }
        for (name, _, at, slot) in group.slots() {
            let is_read = group
                .members
                .values()
                .any(|member| member.reads.contains(name));
            assert_eq!(
                slot.holder().is_some(),
                is_read,
                "{name}/{at} has its owner"
            );
        }
    }
}

#[test]
fn no_partition_is_read_by_two_whatever_happens() {
    let mut hand_overs = 0;
    for seed in 0..40 {
        let mut world = World::new(seed);
        for _ in 0..10 {
            for _ in 0..100 {
                world.step();
            }
            world.settle();
        }
        hand_overs += world.owners.len();
    }
    assert!(
        hand_overs > 4_000,
        "only {hand_overs}: hardly anything happened"
    );
}
