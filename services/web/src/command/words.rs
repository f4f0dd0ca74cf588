//! The command for programs that call `Service::command`: it takes words and returns text.

use super::preview;
use crate::SPACE;
use crate::public_folders::FolderAuthorizer;
use crate::publish::{SitePublisher, publish_as_client};
use crate::reports::describe_deletion;
use crate::sites::ANY;
use client::Client;
use futures_util::future::BoxFuture;
use service_host::{Command, Failure, LinePrinter};
use std::path::Path;

const ABOUT: &str = "Publish and list web sites\n\n`publish FOLDER`, `back HOST` and `remove HOST` change a site; \
                     `serve FOLDER` serves it from this machine. `publish files://BUCKET/FOLDER` shows \
                     a folder of the cluster's files and follows its changes.";

const USAGE: &str =
    "say nothing, publish FOLDER, back HOST [VERSION], remove HOST, or serve FOLDER [ADDRESS]";

pub(crate) fn word_command() -> Command {
    Command::new(ABOUT, run)
        .option("host", "NAME", "The host that shows the site; may be given several times [default: all]")
        .alone(serve_folder)
}

async fn run(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let (hosts, words): (Vec<&str>, Vec<&str>) =
        words.iter().map(String::as_str).partition(|word| word.starts_with("--host="));
    let hosts: Vec<String> = hosts.iter().map(|host| host["--host=".len()..].to_owned()).collect();
    let publisher = SitePublisher::new(client.space(SPACE));
    match *words {
        [] => Ok(publisher.list_sites().await?.iter().map(ToString::to_string).collect()),
        ["publish", folder] => Ok(publish_as_client(&client, Path::new(folder), &hosts).await?.to_string()),
        ["back"] => roll_back(&client, hosts.first().map_or(ANY, String::as_str), None).await,
        ["back", host] => roll_back(&client, host, None).await,
        ["back", host, version] => {
            let version = version.parse().map_err(|_| format!("a version is a number, not {version}"))?;
            roll_back(&client, host, Some(version)).await
        }
        ["remove", host] => Ok(describe_deletion(&publisher.delete_site(host).await?)),
        _ => Err(USAGE.into()),
    }
}

async fn roll_back(client: &Client, host: &str, version: Option<u64>) -> Result<String, Failure> {
    let publisher = SitePublisher::new(client.space(SPACE));
    Ok(publisher.roll_back(host, version, FolderAuthorizer::Remote(client)).await?.to_string())
}

fn serve_folder(
    words: &[String],
    print_line: LinePrinter,
) -> Option<BoxFuture<'static, Result<String, Failure>>> {
    let (folder, address) = match words {
        [word, folder] if word == "serve" => (folder.clone(), preview::DEFAULT_ADDRESS.to_owned()),
        [word, folder, address] if word == "serve" => (folder.clone(), address.clone()),
        _ => return None,
    };
    let announce = move |text: String, _: serde_json::Value| text.lines().for_each(|line| print_line(line));
    Some(Box::pin(async move {
        preview::serve(Path::new(&folder), &address, announce).await.map(|()| String::new())
    }))
}
