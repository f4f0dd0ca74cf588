//! Spaces come and go.

use super::*;
use proto::{Space, SpaceAccessMode, SpaceChange, SpaceId, SpaceLimits, SpaceLookupStatus};

fn add(name: &str) -> ControllerChange {
    ControllerChange::SpaceAdd(Space { name: name.into(), ..Space::default() })
}

/// The id of a space that was added.
fn added(answer: ControllerResult) -> u32 {
    match answer {
        Ok(ControllerReply::SpaceAdded { space, .. }) => space.0,
        other => panic!("no space was added: {other:?}"),
    }
}

/// A space has a name that no other has, and an id that none ever has again: dropped and created anew it is another
/// space.
#[test]
fn a_space_comes_and_goes() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    assert_eq!((added(rig.apply_change(add("billing"))), added(rig.apply_change(add("chat")))), (1, 2));
    let used = Err(ControllerError::SpaceNameUsed { name: "billing".into() });
    assert_eq!(rig.apply_change(add("billing")), used);
    let drop = ControllerChange::SpaceDrop { space: SpaceId(1) };
    rig.apply_change(drop.clone()).unwrap();
    assert_eq!(rig.apply_change(drop), Err(ControllerError::UnknownSpace { space: SpaceId(1) }));
    assert_eq!(rig.controller.spaces().standing(SpaceId(1)), SpaceLookupStatus::Dropped);
    assert_eq!(added(rig.apply_change(add("billing"))), 3);
    let names: Vec<_> = rig.controller.spaces().live.iter().map(|(id, space)| (id.0, &*space.name)).collect();
    assert_eq!(names, [(2, "chat"), (3, "billing")]);
    rig.check_history();
}

/// An update keeps omitted fields, can remove a limit, and is idempotent.
#[test]
fn a_space_is_set() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    rig.apply_change(add("billing")).unwrap();
    let mut set =
        |space, change| rig.apply_change(ControllerChange::SpaceSet { space: SpaceId(space), change });
    let few = SpaceChange { keys_max: Some(Some(7)), bytes_max: Some(Some(8)), ..SpaceChange::default() };
    let epoch = set(1, few).unwrap().epoch();
    assert_eq!(set(1, few).unwrap().epoch(), epoch);
    assert_eq!(set(0, few), Err(ControllerError::UnknownSpace { space: SpaceId(0) }));
    let access = Some(SpaceAccessMode::ReadOnly);
    set(1, SpaceChange { access, bytes_max: Some(None), ..SpaceChange::default() }).unwrap();
    let space = &rig.controller.spaces().live[&SpaceId(1)];
    let limits = SpaceLimits { keys_max: Some(7), ..SpaceLimits::default() };
    assert_eq!((&*space.name, space.limits, space.access), ("billing", limits, SpaceAccessMode::ReadOnly));
}

/// Names are plain words, and there are only so many spaces.
#[test]
fn names_and_numbers_are_bounded() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let long = "a".repeat(65);
    for bad in ["", "default", "Billing", "a b", "a/b", "-a", ".", "\u{e4}", &long] {
        let refused = rig.apply_change(add(bad));
        assert!(matches!(refused, Err(ControllerError::Invalid { .. })), "{bad:?}: {refused:?}");
    }
    for good in ["a", "7", "a-b_c.d", &long[..64]] {
        rig.apply_change(add(good)).unwrap();
    }
    for number in 4..proto::USER_SPACES_MAX {
        rig.controller
            .execute(&ControllerCommand { expect: None, change: add(&format!("s{number}")) })
            .unwrap();
    }
    assert!(matches!(rig.apply_change(add("more")), Err(ControllerError::Invalid { .. })));
}

/// From level 6 on, flotilla's own spaces neither need nor take one of the users' places. Earlier logs replay as they ran.
#[test]
fn own_spaces_do_not_count() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    rig.apply_change(ControllerChange::Raise { level: proto::FormatLevel::FILE_IDS }).unwrap();
    rig.apply_change(add("access")).unwrap();
    for number in 1..proto::USER_SPACES_MAX {
        rig.controller
            .execute(&ControllerCommand { expect: None, change: add(&format!("s{number}")) })
            .unwrap();
    }
    for name in ["last", "flotilla-restore"] {
        assert!(matches!(rig.apply_change(add(name)), Err(ControllerError::Invalid { .. })), "{name}");
    }

    rig.apply_change(ControllerChange::Raise { level: proto::FormatLevel::OWN_SPACES }).unwrap();
    for name in ["last", "flotilla-restore", "registry", "redis", "redis.3"] {
        rig.apply_change(add(name)).unwrap();
    }
    assert!(matches!(rig.apply_change(add("redistribution")), Err(ControllerError::Invalid { .. })));
}

/// A controller without spaces keeps the old encoding, and one with spaces round-trips.
#[test]
fn snapshots_include_spaces() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let before = proto::encode(&rig.controller);
    rig.apply_change(add("billing")).unwrap();
    let after = proto::encode(&rig.controller);
    assert_eq!(
        proto::decode::<Controller>(&before).map(|controller| controller.extension),
        Ok(ControllerLevelAndSpaces::default())
    );
    assert_eq!(proto::decode::<Controller>(&after).as_ref(), Ok(&rig.controller));
}

/// The level starts at its bootstrap value and only rises. Creating a space raises it to the level of spaces.
#[test]
fn levels_rise() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    assert_eq!(rig.controller.level(), FormatLevel::FIRST);
    let epoch = rig.controller.epoch();
    assert_eq!(
        rig.apply_change(ControllerChange::Raise { level: FormatLevel::FIRST }).unwrap().epoch(),
        epoch
    );
    let mut with_spaces = rig.clone();
    with_spaces.apply_change(add("billing")).unwrap();
    assert_eq!(with_spaces.controller.level(), FormatLevel::SPACES);
    let raised = rig.apply_change(ControllerChange::Raise { level: FormatLevel::SPACES }).unwrap();
    assert_eq!((raised.epoch().0, rig.controller.level()), (epoch.0 + 1, FormatLevel::SPACES));
    for rig in [&mut rig, &mut with_spaces] {
        rig.apply_change(ControllerChange::Raise { level: FormatLevel::FIRST }).unwrap();
        let copy: Controller = proto::decode(&proto::encode(&rig.controller)).unwrap();
        assert_eq!(copy.level(), FormatLevel::SPACES);
    }
    let nodes = (1..=3).map(|id| (node(id), spec(id, "", 1))).collect();
    let birth = BootstrapConfig { shards: 8, groups: 1, replicas: 3, nodes };
    let mut born = Controller::new();
    let change = ControllerChange::BirthAt { birth, level: FormatLevel::SPACES };
    let command = ControllerCommand { expect: None, change };
    assert_eq!(born.execute(&command), Ok(ControllerReply::Done { epoch: Epoch(1) }));
    assert_eq!((born.execute(&command).unwrap().epoch(), born.level()), (Epoch(1), FormatLevel::SPACES));
}
