use super::{
    account::{MAX_GROUPS, MAX_TOPICS},
    connection::MAX_PARTIES,
    *,
};

fn open(clients: &Arc<Clients>, host: u32) -> Open {
    clients.open(KAFKA, (host.to_be_bytes(), 1).into())
}

fn request(client_id: &str) -> Event<'_> {
    Event::Request {
        client_id: Some(client_id),
        software: None,
    }
}

fn produced(topic_id: u64, bytes: u64) -> Event<'static> {
    Event::Produced { topic_id, bytes }
}

fn accounts(snapshot: Snapshot) -> Vec<Account> {
    let entries = snapshot.into_entries().into_iter();
    entries.map(|entry| entry.account).collect()
}

#[tokio::test(start_paused = true)]
async fn a_window_counts_only_its_own_part_of_connections_that_end_in_it() {
    let clients = Arc::<Clients>::default();
    let write = |open: &Open, bytes: u64| open.connection.note(Some("app"), produced(7, bytes));
    let [ended, ending, staying] = [(); 3].map(|()| open(&clients, 1));
    for open in [&ended, &ending, &staying] {
        write(open, 1000);
    }
    drop(ended);
    let earlier = clients.snapshot(Instant::now());
    write(&ending, 1);
    write(&staying, 20);
    drop(ending);
    write(&open(&clients, 1), 300);
    let mut window = clients.snapshot(Instant::now());
    window.subtract(&earlier);
    let counted = accounts(window).into_iter().map(|it| {
        assert_eq!(it.topics[0].produced, Some(it.usage.produced_bytes));
        (
            it.usage.connections,
            it.usage.opened,
            it.usage.produced_bytes,
        )
    });
    assert_eq!(Vec::from_iter(counted), [(1, 0, 20), (0, 1, 301)]);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_failed_to_log_in_is_no_user_and_has_no_metrics() {
    let clients = Arc::<Clients>::default();
    let shared = open(&clients, 1);
    for event in [
        request("a"),
        Event::Login("app"),
        Event::FailedLogin("admin"),
        Event::Error,
    ] {
        shared.connection.note(None, event);
    }
    shared.connection.note(Some("app"), request("a"));
    let all = accounts(clients.snapshot(Instant::now()));
    let seen = Vec::from_iter(all.iter().map(|it| {
        let names = (it.who.party.user(), it.who.party.claimed_user());
        (names, it.usage.requests, it.usage.errors)
    }));
    let expected = [((Some("app"), None), 2, 0), ((None, Some("admin")), 0, 1)];
    assert_eq!(seen, expected);

    let metrics = || {
        let users = clients.by_user().into_iter();
        Vec::from_iter(users.map(|(name, it)| format!("{name} {} {}", it.requests, it.connections)))
    };
    assert_eq!(metrics(), ["(anonymous) 0 0", "app 2 1"]);
    drop(shared);
    assert_eq!(metrics(), ["(anonymous) 0 0", "app 2 0"]);
}

#[tokio::test(start_paused = true)]
async fn ever_new_clients_take_bounded_memory_lose_no_count_and_expire() {
    let clients = Arc::<Clients>::default();
    let rounds = 2 * MAX_ENDED as u32;
    for round in 0..rounds {
        let (open, name) = (open(&clients, round), round.to_string());
        open.connection.note(Some(&name), request(&name));
    }
    let all = accounts(clients.snapshot(Instant::now()));
    assert_eq!(all.len(), MAX_ENDED + 1);
    let requests: u64 = all.iter().map(|it| it.usage.requests).sum();
    let users = clients.by_user();
    assert_eq!(users.len(), MAX_USERS + 1);
    let reported: u64 = users.iter().map(|(_, usage)| usage.requests).sum();
    assert_eq!([requests, reported], [u64::from(rounds); 2]);
    tokio::time::advance(USERS_KEPT).await;
    assert_eq!((clients.by_user().len(), clients.count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_connection_keeps_its_latest_names_and_says_that_it_forgot_others() {
    let clients = Arc::<Clients>::default();
    let one = open(&clients, 1);
    for round in 1..1000 {
        let name = format!("{round}{}", "é".repeat(200));
        let events = [
            request(&name),
            produced(0, 1),
            produced(round, 1),
            Event::Group(&name),
        ];
        for event in events {
            one.connection.note(Some("app"), event);
        }
    }
    for user in 0..100 {
        one.connection.note(None, Event::Login(&user.to_string()));
    }
    let all = accounts(clients.snapshot(Instant::now()));
    assert_eq!(all.len(), MAX_PARTIES + 1);
    let app = &all[0];
    assert_eq!(
        (app.topics.len(), app.groups.len()),
        (MAX_TOPICS, MAX_GROUPS)
    );
    assert!(app.lacks_topics && app.lacks_groups);
    assert_eq!(app.topics[0].produced, Some(999), "the busiest stays");
    assert_eq!(app.who.client_id.len(), 255);
}

#[tokio::test(start_paused = true)]
async fn the_idle_topics_of_a_wide_consumer_do_not_displace_its_busy_one() {
    let clients = Arc::<Clients>::default();
    let (one, busy) = (open(&clients, 1), 500);
    for _ in 0..3 {
        one.connection.note(None, request("wide"));
        for topic_id in 0..1000 {
            let bytes = u64::from(topic_id == busy);
            one.connection
                .note(None, Event::Consumed { topic_id, bytes });
        }
    }
    let account = accounts(clients.snapshot(Instant::now())).remove(0);
    let kept = account.topics.iter().find(|it| it.topic_id == busy);
    assert_eq!(kept.unwrap().consumed, Some(3));
    assert!(account.lacks_topics);
}
