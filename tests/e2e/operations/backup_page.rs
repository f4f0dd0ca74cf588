//! `docs/operate/backup.md` and the pages on schedules and restores, on a cluster with TLS and tokens.

use crate::support::{Page, RunExt, Shell, Step, one_node, unindent_blocks, until_some};
use tests::Cluster;

const PAGES: [&str; 4] = [
    "../docs/operate/backup.md",
    "../docs/operate/automations.md",
    "../docs/operate/backup-schedule.md",
    "../docs/operate/restore.md",
];

/// Marks the blocks that only this test runs.
const NEEDS_TOKENS: &str = "<!-- not run: needs tokens; see backup_page.rs -->";

/// The pages' commands work as written, the nightly backup with a token that can change nothing, and that backup restores.
#[tokio::test(flavor = "multi_thread")]
async fn the_backup_page_is_true_with_tls_and_tokens() {
    let mut cluster = Cluster::prepare(&one_node());
    let (directory, address) = (cluster.directory().to_owned(), cluster.seeds().remove(0));
    let shell = || Shell::new(&directory, &address);
    let admin = shell()
        .with_variable("FLOTILLA_CA_FILE", "certs/authority.pem")
        .with_variable("FLOTILLA_TOKEN_FILE", "first-token");
    let as_admin = async |script: &str| {
        let ran = admin.run(script).await;
        if ran.status.success() { Ok(ran.text()) } else { Err(format!("{script}: {}", ran.stderr)) }
    };

    shell().text("flotilla cert certs n1=127.0.0.1; flotilla token first --to first-token").await;
    let node = cluster.node(1);
    node.set("tls.mode=required");
    node.set("access.tokens=required");
    for (setting, file) in [
        ("tls.authority", "certs/authority.pem"),
        ("tls.certificate", "certs/n1.pem"),
        ("tls.key", "certs/n1-key.pem"),
        ("access.first_token_file", "first-token"),
        ("backup.token_file", "backup-token"),
    ] {
        node.set(&format!("{setting}={}", directory.join(file).display()));
    }
    node.start();
    until_some("the first token is known", async || as_admin("flotilla token list").await.ok()).await;

    let mut worker = None;
    for page in PAGES {
        // Each page starts in an empty folder when it runs alone.
        as_admin("rm -rf monday tuesday").await.unwrap();
        let text = unindent_blocks(test_support::read_page(page)).replace(NEEDS_TOKENS, "");
        for Step { commands: script, output } in Page::parse(&text).steps {
            // The worker stays in the foreground, and has only the nodes and what its command line gives it.
            if script.contains(" worker --env ") {
                worker = Some(shell().command(&format!("exec {script}")).spawn().unwrap());
                continue;
            }
            let printed = as_admin(&script).await.unwrap();
            assert!(output.matches(&printed), "{page}: {script} should print {output:?}:\n{printed}");
        }
    }
    worker.expect("the page starts a worker").kill().await.unwrap();

    let restore =
        "flotilla restore backups/* --space default --as nightly; flotilla kv --space nightly get greeting";
    assert!(as_admin(restore).await.unwrap().contains("goodbye"));
    let tokens = as_admin("flotilla token list").await.unwrap();
    assert!(tokens.lines().any(|line| line.split_whitespace().take(2).eq(["nightly", "backup"])), "{tokens}");
    for command in [
        "kv put greeting other",
        "kv get greeting",
        "restore monday --into-existing",
        "token create more --role backup",
        "space remove billing --yes",
        "node drain 1",
        "schedule run nightly",
        "backup schedule remove",
    ] {
        let refusal = as_admin(&format!("flotilla --token-file backup-token {command}")).await.unwrap_err();
        assert!(refusal.contains("forbidden") || refusal.contains("the token nightly"), "{refusal}");
    }
}
