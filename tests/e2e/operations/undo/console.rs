//! The console's preview of a restore.

use crate::support::{
    ClusterExt, SecuredCluster, Shell, certify, configure_tls, one_node, until, until_some,
};
use client::Credentials;
use serde_json::json;
use service_host::html::url_encode;
use tests::Shape;
use tokio::net::unix::pipe::OpenOptions;

const PREFIX: &str = "-it's <b>$x/";

/// With TLS, tokens and a passphrase, only an admin sees the damage since the last point, and the page's command undoes it.
#[tokio::test(flavor = "multi_thread")]
async fn the_previewed_command_undoes_the_damage() {
    let folder = tempfile::tempdir().unwrap();
    let [token_file, passphrase_file, authority] =
        ["token", "passphrase", "authority.pem"].map(|name| folder.path().join(name));
    std::fs::write(&passphrase_file, "a passphrase for this test").unwrap();
    certify(folder.path()).await;
    let mut secured =
        SecuredCluster::prepare(&Shape { file: Some(configure_tls(folder.path(), "prefer")), ..one_node() })
            .await;
    secured.cluster.node(1).set(&format!("backup.token_file={}", token_file.display()));
    secured.cluster.node(1).set(&format!("backup.passphrase_file={}", passphrase_file.display()));
    secured.start_all().await;
    std::fs::write(&token_file, secured.create_token(json!({"name": "points", "role": "backup"})).await)
        .unwrap();
    let reader = secured.create_token(json!({"name": "reader", "role": "read"})).await;
    let (admin, address) = (secured.admin.clone(), secured.cluster.seeds().join(","));
    let browser = Credentials::default().with_authority(&authority).unwrap().http().build().unwrap();
    let open = async |path: &str, token: &str| {
        let request = browser
            .get(format!("https://{address}{path}"))
            .header("cookie", format!("flotilla_token={token}"));
        request.send().await.unwrap().text().await.unwrap()
    };
    assert!(open("/backups", &admin).await.contains("restore-point schedule create"));

    let (client, key) = (secured.client_as(&admin).await, |name: &str| format!("{PREFIX}{name}"));
    for name in ["lost", "edited"] {
        client.put(key(name), "old").await.unwrap();
    }
    secured
        .cli()
        .text(&format!("restore-point schedule create {} --every 1h", secured.cluster.path("points")))
        .await;
    until("the page lists a point", async || open("/backups", &admin).await.contains("backups?at=")).await;
    client.delete(key("lost")).await.unwrap();
    for name in ["edited", "added"] {
        client.put(key(name), "new").await.unwrap();
    }

    let preview = format!("/backups/preview?at=latest&mode=replace&prefix={}", url_encode(PREFIX));
    for path in ["/backups", preview.as_str()] {
        assert!(open(path, &reader).await.contains("Only an admin token"));
    }
    let page = open(&preview, &admin).await;
    for (title, name) in [("To create", "lost"), ("To change", "edited"), ("To delete", "added")] {
        assert!(
            between(&page, &format!("<h2>{title}"), "</table>").contains(&format!("&lt;b&gt;$x/{name}")),
            "{page}"
        );
    }
    assert!(client.get(key("lost")).await.unwrap().is_none());
    assert!(!page.contains(&admin) && !secured.cluster.node(1).log().contains(&admin));
    assert!(open("/backups/preview?at=soon", &admin).await.contains("expected a time"));

    let arguments =
        between(&page, "<pre>flotilla restore ", "</pre>").replace("&lt;", "<").replace("&gt;", ">");
    let shell = Shell::new(secured.cluster.directory(), &address);
    shell.text(&format!("flotilla restore {arguments} --yes --token-file first-token")).await;
    assert!(client.get(key("lost")).await.unwrap().is_some());
    assert!(open(&preview, &admin).await.contains("found nothing to restore"));

    // A preview that hangs, here on a pipe, keeps others out until its browser leaves.
    let path = passphrase_file.display();
    shell.text(&format!("mv {path} {path}.kept && mkfifo {path}")).await;
    let hanging =
        browser.get(format!("https://{address}{preview}")).bearer_auth(&admin).send().await.unwrap();
    let _writer = until_some("the child opens the pipe", async || {
        OpenOptions::new().open_sender(&passphrase_file).ok()
    })
    .await;
    shell.text(&format!("mv {path}.kept {path}")).await;
    assert!(open(&preview, &admin).await.contains("another preview"));
    drop(hanging);
    until("the preview has ended", async || open(&preview, &admin).await.contains("found nothing")).await;
}

fn between<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
    page.split_once(start)
        .and_then(|(_, rest)| rest.split_once(end))
        .unwrap_or_else(|| panic!("no {start} in {page}"))
        .0
}
