use super::*;

/// A workload with the sources `ConfigMap/a` and `Secret/b`, which has got its record.
struct Scene {
    record: Option<String>,
    key_id: &'static str,
    reloaded_at: Option<String>,
    template_revision: u64,
    template: String,
    is_rolled_out: bool,
    revision: u64,
    sources: BTreeMap<Source, ObservedSource>,
    is_awaited: bool,
    pause: Option<Duration>,
    memory: ReloadMemory,
    requeue_after: Option<Duration>,
}

impl Scene {
    fn new() -> Scene {
        let mut scene = Scene {
            record: None,
            key_id: "key",
            reloaded_at: None,
            template_revision: 0,
            template: "first".into(),
            is_rolled_out: true,
            revision: 0,
            sources: BTreeMap::new(),
            is_awaited: true,
            pause: None,
            memory: ReloadMemory::default(),
            requeue_after: None,
        };
        scene.write("ConfigMap/a", "1");
        scene.write("Secret/b", "1");
        assert_eq!(scene.step(0), "record");
        scene
    }

    fn write(&mut self, source: &str, data: &str) {
        self.revision += 1;
        let observed = ObservedSource {
            fingerprint: data.to_owned(),
            revision: self.revision,
            ..ObservedSource::default()
        };
        self.sources
            .insert(Source::parse(source).unwrap(), observed);
    }

    fn change_template(&mut self) {
        self.revision += 1;
        self.template_revision = self.revision;
        self.template = self.revision.to_string();
    }

    fn change_leader(&mut self) {
        self.memory = ReloadMemory::default();
        self.template_revision = 0;
    }

    /// Plans and executes. Returns `record`, the sources that caused a rollout, or nothing.
    fn step(&mut self, second: i64) -> String {
        let now = Timestamp::from_second(1_000_000 + second).unwrap();
        let observed = ObservedWorkload {
            record: self.record.as_deref(),
            key_id: self.key_id,
            reloaded_at: self.reloaded_at.as_deref(),
            template_revision: self.template_revision,
            template: &self.template,
            is_rolled_out: self.is_rolled_out,
            sources: &self.sources,
            is_awaited: &|_| self.is_awaited,
            pause: self.pause,
        };
        let plan = plan(&observed, &self.memory, now);
        self.memory = plan.memory;
        self.requeue_after = plan.requeue_after;
        let Some(command) = plan.command else {
            return String::new();
        };
        self.record = self.memory.record_text();
        match command {
            ReloadCommand::WriteRecord => "record".to_owned(),
            ReloadCommand::Roll(changed) => {
                self.reloaded_at = Some(time_text(now));
                self.change_template();
                changed.join(" ")
            }
        }
    }

    /// Asserts that neither this leader nor the next one writes anything.
    #[track_caller]
    fn assert_idle(&mut self) {
        for second in [5000, 6000] {
            assert_eq!((&*self.step(second), self.requeue_after), ("", None));
            self.change_leader();
        }
    }
}

#[test]
fn a_write_without_new_data_and_a_change_that_is_taken_back_roll_nothing() {
    let mut scene = Scene::new();
    scene.write("ConfigMap/a", "1");
    scene.assert_idle();
    scene.write("ConfigMap/a", "2");
    assert_eq!(scene.step(1), "");
    scene.write("ConfigMap/a", "1");
    scene.assert_idle();
}

#[test]
fn pods_that_outlast_a_rollout_which_is_taken_back_are_rolled() {
    for (has_finished, wanted) in [(false, "Secret/b"), (true, "")] {
        let mut scene = Scene::new();
        scene.write("Secret/b", "2");
        scene.change_template();
        scene.is_rolled_out = has_finished;
        assert_eq!(scene.step(1), "record");
        scene.change_template();
        scene.template = "first".into();
        scene.step(2);
        assert_eq!(scene.step(5), wanted);
        scene.assert_idle();
    }
}

#[test]
fn an_operator_that_takes_each_rollout_back_causes_no_loop() {
    let mut scene = Scene::new();
    scene.write("Secret/b", "2");
    let rolls = (0..20).filter(|step| {
        scene.template = "first".into();
        scene.step(step * 10) == "Secret/b"
    });
    assert_eq!(rolls.count(), 2);
}

#[test]
fn changes_that_follow_each_other_roll_once() {
    let mut scene = Scene::new();
    scene.write("ConfigMap/a", "2");
    assert_eq!(scene.step(10), "");
    scene.write("Secret/b", "2");
    assert_eq!(scene.step(12), "");
    assert_eq!(scene.step(14), "");
    assert_eq!(scene.requeue_after, Some(Duration::from_secs(1)));
    assert_eq!(scene.step(15), "ConfigMap/a Secret/b");
    scene.assert_idle();
}

#[test]
fn a_source_that_keeps_changing_still_rolls() {
    let mut scene = Scene::new();
    let rolls = (10..=70).filter(|second| {
        scene.write("Secret/b", &second.to_string());
        !scene.step(*second).is_empty()
    });
    assert_eq!(Vec::from_iter(rolls), [40]);
}

#[test]
fn a_new_leader_rolls_for_a_change_that_the_old_one_has_not() {
    let mut scene = Scene::new();
    scene.write("Secret/b", "2");
    scene.step(1);
    scene.change_leader();
    scene.step(2);
    assert_eq!(scene.step(5), "Secret/b");
    scene.assert_idle();
}

#[test]
fn a_new_template_covers_only_the_changes_before_it() {
    let mut scene = Scene::new();
    scene.write("ConfigMap/a", "2");
    scene.change_template();
    assert_eq!(scene.step(1), "record");
    scene.assert_idle();
    scene.change_template();
    scene.write("ConfigMap/a", "3");
    scene.step(7000);
    assert_eq!(scene.step(7003), "ConfigMap/a");
}

#[test]
fn a_new_source_rolls_nothing_but_one_that_returns_with_other_data_does() {
    let mut scene = Scene::new();
    scene.write("ConfigMap/new", "1");
    assert_eq!(scene.step(1), "record");
    scene.sources.clear();
    scene.assert_idle();
    scene.write("ConfigMap/a", "1");
    scene.write("Secret/b", "2");
    scene.step(7000);
    assert_eq!(scene.step(7003), "Secret/b");

    scene.is_awaited = false;
    assert_eq!(scene.step(7004), "record");
    assert!(!scene.record.unwrap().contains("new"));
}

#[test]
fn the_pause_period_begins_with_the_first_change_and_outlasts_a_leader() {
    let mut scene = Scene::new();
    scene.pause = Some(Duration::from_mins(5));
    scene.write("ConfigMap/a", "2");
    assert_eq!(scene.step(100), "record");
    scene.change_leader();
    scene.write("Secret/b", "2");
    assert_eq!(scene.step(399), "");
    assert_eq!(scene.step(400), "ConfigMap/a Secret/b");
    scene.assert_idle();
}

#[test]
fn a_record_that_is_foreign_damaged_or_outdated_rolls_nothing() {
    let cases: [fn(&mut Scene, Option<String>); 4] = [
        |scene, _| scene.key_id = "other",
        |scene, _| scene.record = Some("{".into()),
        |scene, _| scene.record = None,
        |scene, exported| scene.record = exported,
    ];
    for change in cases {
        let mut scene = Scene::new();
        let exported = scene.record.clone();
        scene.write("Secret/b", "2");
        scene.step(1);
        assert_eq!(scene.step(4), "Secret/b");
        scene.change_leader();
        change(&mut scene, exported);
        assert_eq!(scene.step(5), "record");
        scene.assert_idle();
    }
}

#[test]
fn a_rollback_of_the_template_is_not_rolled_forward() {
    let mut scene = Scene::new();
    scene.write("Secret/b", "2");
    scene.step(1);
    scene.step(4);
    scene.reloaded_at = None;
    scene.change_template();
    scene.assert_idle();
}

#[test]
fn an_owner_that_removes_the_record_causes_no_endless_writes() {
    let mut scene = Scene::new();
    let writes = (1..20).filter(|second| {
        scene.record = None;
        !scene.step(*second).is_empty()
    });
    assert_eq!(writes.count(), 3);
    scene.write("Secret/b", "2");
    scene.step(20);
    assert_eq!(scene.step(23), "Secret/b");
}

#[test]
fn an_event_names_a_few_sources() {
    let names = Vec::from_iter((1..=7).map(|n| format!("Secret/{n}")));
    let one = "Rolling the pods because Secret/1 changed";
    assert_eq!(describe(&names[..1]), one);
    assert!(describe(&names).ends_with("Secret/5 and 2 more changed"));
}
