//! Backups with a passphrase, in a local folder. `tests/clients/s3_backups.py` has those in a bucket.

use crate::support::{Shell, one_node};
use tests::Cluster;

/// An encrypted chain restores with its passphrase alone, names no space, and trusts nothing that is outside the encryption.
#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_needs_its_passphrase() {
    let cluster = Cluster::start(one_node()).await;
    let shell = Shell::new(cluster.directory(), &cluster.seeds()[0]);
    let script = r#"
        flotilla space add payroll; flotilla kv --space payroll put a first; flotilla backup plain
        flotilla rate-limit set --space payroll 1000
        printf 'open sesame\r\n' > right; echo other > wrong
        flotilla backup all --dated --passphrase-file right
        flotilla backup base --passphrase-file right; ln -s base latest
        flotilla kv --space payroll put b second
        FLOTILLA_BACKUP_PASSPHRASE='open sesame' flotilla backup next --since latest; rm latest
        (cd next; sha256sum -c SHA256SUMS)
        if grep -r payroll all next || gzip -t next/part-00001.gz; then exit 1; fi
        flotilla backup list all; flotilla status
        cp -r next cut; truncate -s -1 cut/part-00001.gz
        cp -r next orphan; sed -i 's/"since"/"ignored"/' orphan/manifest.json
        for forged in cut orphan; do (cd $forged; sha256sum manifest.* part-* > SHA256SUMS); done
        FLOTILLA_BACKUP_PASSPHRASE_FILE=right flotilla restore next --space payroll --as copy
        flotilla kv --space copy scan"#;
    let printed = shell.text(script).await;
    assert!(printed.contains("first") && printed.contains("second"), "{printed}");
    assert!(
        printed.lines().any(|line| line.starts_with("last good backup: ") && line.ends_with("/next")),
        "{printed}"
    );
    for (command, why) in [
        ("flotilla restore next", "is encrypted"),
        ("flotilla backup apart --since all/* --passphrase-file right", "beside the new one"),
        ("flotilla backup root@nas:backups", "root@nas: names another machine"),
        ("flotilla backup all --dated --keep 1", "is encrypted"),
        ("flotilla backup all --dated --keep 1 --passphrase-file wrong", "another passphrase"),
        ("flotilla restore plain --passphrase-file right", "is not encrypted"),
        ("flotilla restore cut --into-existing --passphrase-file right", "part-00001.gz is damaged"),
        ("flotilla backup check orphan --passphrase-file right", "manifest.json is damaged"),
        ("FLOTILLA_BACKUP_PASSPHRASE= flotilla backup empty", "passphrase is empty"),
        ("flotilla backup -", "cannot be piped"),
    ] {
        let ran = shell.run(command).await;
        assert!(!ran.status.success() && ran.stderr.contains(why), "{command}: {}", ran.stderr);
    }
    assert!(!cluster.directory().join("-").exists());
}
