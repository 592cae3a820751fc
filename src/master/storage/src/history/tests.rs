use kontiki_base::clock::FakeClock;
use kontiki_json::json;
use kontiki_reconcile::history::ChangeVerb;

use super::*;

const WEEK: Duration = Duration::from_hours(7 * 24);

struct Fixture {
    history: Arc<History>,
    clock: Arc<FakeClock>,
    retention: watch::Sender<Duration>,
    _registration: kontiki_raft::ObserverRegistration,
}

async fn fixture() -> Fixture {
    let store: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let clock = Arc::new(FakeClock::at("2027-01-01T00:00:00Z".parse().unwrap()));
    let retention = watch::Sender::new(WEEK);
    let history = History::new(store.clone(), clock.clone(), retention.subscribe());
    let registration = store.observe(Range::prefix(keys::HISTORY), history.index.clone());
    history.maintain().await.unwrap();
    Fixture {
        history,
        clock,
        retention,
        _registration: registration.unwrap(),
    }
}

fn header<'a>((user, client): (&'a str, &'a str), name: &'a str) -> Header<'a> {
    Header {
        user: user.into(),
        client: client.into(),
        verb: ChangeVerb::Update,
        resource: "configmaps",
        namespace: "shop",
        name: name.into(),
        ..Header::default()
    }
}

impl Fixture {
    async fn change(&self, author: (&str, &str), name: &str) {
        self.clock.advance(Duration::from_secs(1));
        let objects = (&[&b"{\"a\":1}"[..]][..], &b"{\"a\":2}"[..]);
        let op = self.history.record(header(author, name), objects, false);
        self.history.write(vec![op]).await.unwrap();
    }

    fn all(&self) -> Vec<Found> {
        let scopes = self.history.scopes(|_| true);
        let filter = Filter {
            scopes: &scopes,
            ..Filter::default()
        };
        self.history.find(&filter, usize::MAX)
    }

    /// The objects whose entries go if this many stay, without repetitions.
    fn displaced(&self, entries_max: usize) -> BTreeSet<String> {
        let index = &self.history.index;
        let removed = trim::select_removals(&index.all(), Timestamp::MIN, (1 << 30, entries_max));
        let name = |found: &Found| {
            let entry = self.history.read(found.id).unwrap().unwrap();
            entry.header().name.into_owned()
        };
        removed.iter().map(name).collect()
    }
}

#[test]
fn both_objects_come_back_whatever_they_share() {
    let object = |text: &str| json!({"data": text});
    let long = "x".repeat(200);
    let texts = [
        String::new(),
        long.clone(),
        format!("a{long}"),
        format!("{long}a"),
        format!("{long}a{long}"),
        format!("{long}{long}"),
    ];
    for (before, after) in texts.iter().flat_map(|a| texts.iter().map(move |b| (a, b))) {
        let (before, after) = (object(before), object(after));
        let value = entry::encode(
            header(("a\"", ""), ""),
            &[&before.to_vec()],
            &after.to_vec(),
        );
        let entry = Entry::decode(&value).unwrap();
        assert_eq!((entry.before(), entry.after()), (Some(before), Some(after)));
        let erased = Entry::decode(&entry.erased()).unwrap();
        assert_eq!((erased.before(), erased.after()), (None, None));
        assert_eq!(erased.header().user, "a\"");
    }
}

#[test]
fn an_entry_of_the_first_format_is_read() {
    let header = br#"{"user":"anna","client":"kubectl","verb":"update","group":"","version":"v1","kind":"ConfigMap","resource":"configmaps","namespace":"shop","namespaceUid":"1","name":"a","uid":"2","lengths":[7,5,1]}"#;
    let value = [
        &[3, header.len() as u8, 0, 0, 0],
        &header[..],
        b"{\"a\":1}2",
    ]
    .concat();
    let entry = Entry::decode(&value.into()).unwrap();
    assert_eq!(entry.header().user, "anna");
    assert_eq!(entry.before(), Some(json!({"a": 1})));
    assert_eq!(entry.after(), Some(json!({"a": 2})));
    let key = "/history/encrypted/00000000000f42400000002a";
    let id = EntryId::parse(key.as_bytes()).unwrap();
    assert_eq!((id.time().as_second(), id.key()), (1, key.into()));
}

#[tokio::test]
async fn a_loop_displaces_only_its_own_entries() {
    let fixture = fixture().await;
    fixture.change(("anna", "kubectl"), "by a person").await;
    fixture.change(("bot", "helm"), "by another client").await;
    fixture.change(("bot", "script"), "before the loop").await;
    for _ in 0..100 {
        fixture.change(("bot", "script"), "loop").await;
    }
    assert_eq!(Vec::from_iter(fixture.displaced(30)), ["loop"]);
    // Neither new objects nor new names of the client get it the places of other users.
    for n in 0..100 {
        fixture
            .change(("bot", &n.to_string()), &n.to_string())
            .await;
    }
    assert!(!fixture.displaced(5).contains("by a person"));
}

#[tokio::test]
async fn the_deletion_of_a_namespace_outlasts_those_of_its_objects() {
    let fixture = fixture().await;
    let deletion = Header {
        verb: ChangeVerb::Delete,
        resource: "namespaces",
        ..header(("anna", "kubectl"), "shop")
    };
    let op = fixture.history.record(deletion, (&[], &[]), false);
    fixture.history.write(vec![op]).await.unwrap();
    fixture.change(("anna", "kubectl"), "later").await;
    assert_eq!(Vec::from_iter(fixture.displaced(1)), ["later"]);
}

#[tokio::test]
async fn displaced_entries_leave_a_gap_for_their_user_and_namespace() {
    let fixture = fixture().await;
    let (history, start) = (&fixture.history, fixture.clock.now());
    fixture.change(("bot", "script"), "a").await;
    let displaced_at = fixture.clock.now();
    fixture.change(("bot", "script"), "a").await;
    let removed = trim::select_removals(&history.index.all(), Timestamp::MIN, (1 << 30, 1));
    let gaps = history.gaps_of(&removed, Timestamp::MIN).unwrap();
    history.write(gaps).await.unwrap();
    let since = |namespace, user| history.complete_since(namespace, user).unwrap().unwrap();
    assert_eq!(
        [since(Some("shop"), ""), since(None, "bot")],
        [displaced_at; 2]
    );
    assert_eq!(
        [since(Some("shop"), "anna"), since(Some("sh"), "")],
        [start; 2]
    );
}

#[tokio::test]
async fn entries_expire_and_an_idle_history_writes_nothing() {
    let fixture = fixture().await;
    let history = &fixture.history;
    fixture.change(("anna", "kubectl"), "old").await;
    fixture.clock.advance(WEEK - Duration::from_secs(5));
    fixture.change(("anna", "kubectl"), "new").await;
    let revision = history.store.applied_revision();
    history.maintain().await.unwrap();
    assert_eq!(
        (fixture.all().len(), history.store.applied_revision()),
        (2, revision)
    );
    fixture.clock.advance(2 * EXPIRY_DELAY);
    assert_eq!(fixture.all().len(), 1);
    history.maintain().await.unwrap();
    assert_eq!(history.index.size().entries, 1);
    fixture.retention.send_replace(Duration::ZERO);
    history.maintain().await.unwrap();
    assert_eq!(
        history
            .store
            .count(&Range::prefix("/history"), None)
            .unwrap(),
        0
    );
    assert_eq!(history.index.size().bytes, 0);
}

#[test]
fn the_history_gives_way_to_objects() {
    let allowed = |state_bytes, own_bytes| {
        let store = StoreMetrics {
            state_bytes,
            quota_bytes: 1600,
            ..StoreMetrics::default()
        };
        bytes_max(&store, own_bytes)
    };
    assert_eq!(
        [allowed(500, 90), allowed(1250, 100), allowed(1300, 0)],
        [100, 50, 0]
    );
}

#[test]
fn a_full_index_takes_less_than_eight_mebibytes() {
    assert!(size_of::<Found>() * ENTRIES_MAX / 8 * 9 < 8 << 20);
}
