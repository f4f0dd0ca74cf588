//! The rules for users, without a cluster.

use super::KeyRangeAccess::{Read, ReadWrite, Write};
use super::*;
use crate::{Caller, ETCD_USERS_SPACE, Grant, PermissionTarget, Role, TokenMode};
use proptest::prelude::*;
use std::sync::Arc;

fn verifier(nonce: u8) -> PasswordVerifier {
    PasswordVerifier::new(4, [1; 16], "hash", [nonce; 16])
}

fn enabled_directory() -> EtcdUserDirectory {
    let mut directory = EtcdUserDirectory::default();
    assert_eq!(directory.apply(EtcdAuthChange::Enable), Err(EtcdAuthError::RootUserMissing));
    directory.apply(EtcdAuthChange::AddUser(ROOT, Some(&verifier(2)))).unwrap();
    assert_eq!(directory.apply(EtcdAuthChange::Enable), Err(EtcdAuthError::RootRoleMissing));
    directory.apply(EtcdAuthChange::GrantRole { user: ROOT, role: ROOT }).unwrap();
    directory.apply(EtcdAuthChange::Enable).unwrap();
    directory
}

fn rights(client: &EtcdCallCredentials, directory: &EtcdUserDirectory) -> Result<EtcdRights, EtcdAuthError> {
    client.rights(&Arc::new(EtcdAccessPolicy::new(directory.clone())))
}

fn certificate(name: &str) -> EtcdCallCredentials {
    EtcdCallCredentials { caller: Caller::Anybody, claim: EtcdUserClaim::Certificate(name.into()) }
}

/// The stored form and the derivation of secrets do not change.
#[test]
fn golden_directory() {
    let mut directory = enabled_directory();
    directory
        .roles
        .insert("r".into(), vec![KeyRangePermission { access: Write, key: vec![7], range_end: vec![8] }]);
    let (salt, nonce) = ("01".repeat(16), "02".repeat(16));
    let digest = "97c5570d39cb9b1e9e2e99ef93e41ee64836dd033d19b2034c98cb0690662cb5";
    assert_eq!(
        common::hex::encode(&proto::encode(&directory)[1..]),
        format!("01020104726f6f74000104{salt}{nonce}{digest}0104726f6f74010172010101070108")
    );
}

/// A login token ends with its password, and opens no closed port once authentication is disabled.
#[test]
fn login_tokens_end() {
    assert_eq!(verifier(2).issue_token(ROOT, "other", 0), None);
    let claim = EtcdUserClaim::from_token(&verifier(2).issue_token(ROOT, "hash", 0).unwrap()).unwrap();
    let client = EtcdCallCredentials { caller: Caller::Nobody, claim };
    for change in [EtcdAuthChange::Disable, EtcdAuthChange::SetPassword(ROOT, Some(&verifier(3)))] {
        let mut directory = enabled_directory();
        assert!(rights(&client, &directory).unwrap().is_unlimited());
        directory.apply(change).unwrap();
        assert_eq!(rights(&client, &directory).err(), Some(EtcdAuthError::InvalidToken));
    }
}

/// Each use renews a token at its node. Neither a late use nor an edited time revives it.
#[test]
fn unused_login_tokens_expire() {
    let text = verifier(2).issue_token(ROOT, "hash", 9_500).unwrap();
    let parse = |text: &str| match EtcdUserClaim::from_token(text) {
        Some(EtcdUserClaim::LoginToken(token)) => token,
        other => panic!("{other:?}"),
    };
    let (token, mut node) = (parse(&text), EtcdLoginActivity::new(2_000));
    for (now_ms, has_expired) in
        [(0, true), (12_000, false), (14_000, false), (16_000, false), (18_001, true), (18_002, true)]
    {
        assert_eq!(node.has_expired(&token, now_ms), has_expired, "{now_ms}");
        node.record_use(&token, now_ms);
    }
    assert!(verifier(2).accepts(&token) && !verifier(2).accepts(&parse(&text.replace(".10.", ".18."))));
}

/// 5,000 users with a role each take a quarter of the largest value, and one user may have all those roles.
#[test]
fn thousands_of_users_fit() {
    let mut directory = enabled_directory();
    directory.apply(EtcdAuthChange::AddUser("app", None)).unwrap();
    for number in 0..5_000 {
        let [name, next] = [number, number + 1].map(|number| format!("tenant-{number:04}"));
        let permission =
            KeyRangePermission { access: Read, key: name.clone().into(), range_end: next.into() };
        for change in [
            EtcdAuthChange::AddUser(&name, Some(&verifier(2))),
            EtcdAuthChange::AddRole(&name),
            EtcdAuthChange::GrantPermission(&name, &permission),
            EtcdAuthChange::GrantRole { user: &name, role: &name },
            EtcdAuthChange::GrantRole { user: "app", role: &name },
        ] {
            directory.apply(change).unwrap();
        }
    }
    assert!(proto::encode(&directory).len() < 1 << 20);
    let rights = rights(&certificate("app"), &directory).unwrap();
    assert!(rights.check_keys(Read, b"tenant-0000", b"tenant-5000").is_ok());
    assert!(rights.check_keys(Read, b"tenant-0000", b"tenant-5001").is_err());
}

/// Where tokens count, only an admin or an appointed root manages users, and a writer cannot reach their record.
#[test]
fn nobody_appoints_itself() {
    let token = |role| EtcdCallCredentials {
        caller: Caller::with_grant(Grant::everything(role)),
        ..Default::default()
    };
    for (client, expected) in [
        (token(Role::Admin), [true, true]),
        (token(Role::Write), [false, false]),
        (certificate(ROOT), [false, true]),
        (certificate("stranger"), [false, false]),
    ] {
        let manages = [EtcdUserDirectory::default(), enabled_directory()].map(|directory| {
            client.check_manages_users(&rights(&client, &directory).unwrap(), TokenMode::Required).is_ok()
        });
        assert_eq!(manages, expected, "{client:?}");
    }
    for right in [proto::Right::Read, proto::Right::Write] {
        assert!(
            token(Role::Write).caller.may(right, PermissionTarget::Key(ETCD_USERS_SPACE, b"{etcd}")).is_err()
        );
    }
}

proptest! {
    /// A range is allowed exactly if some permission of some role covers each of its keys.
    #[test]
    fn ranges_merge_across_roles(grants in prop::collection::vec((0..3usize, 0..3usize, 1..6u8, 0..8u8), 0..9)) {
        let to_end = |end: u8| if end == 7 { vec![] } else { vec![end] };
        let contains = |start: u8, end: u8, key: &[u8]| match end {
            7 => key == [start],
            _ => key[0] >= start && (end == 0 || key[0] < end),
        };
        let mut directory = enabled_directory();
        for &(role, access, start, end) in &grants {
            let (access, key, range_end) = ([Read, Write, ReadWrite][access], vec![start], to_end(end));
            let permission = Some(KeyRangePermission { access, key, range_end }).filter(KeyRangePermission::is_valid);
            directory.roles.entry(role.to_string()).or_default().extend(permission);
            directory.users.entry("app".into()).or_default().roles.insert(role.to_string());
        }
        let rights = rights(&certificate("app"), &directory).unwrap();
        for start in 1..6u8 {
            for end in (start + 1..8).chain([0]) {
                let expected = (1..8u8)
                    .flat_map(|byte| [vec![byte], vec![byte, 0]])
                    .filter(|key| contains(start, end, key))
                    .all(|key| grants.iter().any(|it| it.1 != 1 && contains(it.2, it.3, &key)));
                prop_assert_eq!(rights.check_keys(Read, &[start], &to_end(end)).is_ok(), expected);
            }
        }
    }
}
