//! Expands selectors over kinds whose datasets are bare names.

use super::*;
use crate::kinds::{names_blobs, spaces_naming_blobs};
use crate::observer::Silent;
use applications::{Application, DIRECTORY_KEY};
use bytes::Bytes;
use dataset_testing::MemoryView;
use service_host::dataset::{DataFuture, DataStream, DatasetRestore, DatasetWriter, Item};

/// Each key in the space of its name is a dataset.
struct NameOnlyKind(&'static str);

impl DatasetKind for NameOnlyKind {
    fn name(&self) -> &'static str {
        self.0
    }

    fn owns_space(&self, _: &str) -> bool {
        false
    }

    fn needs_key(&self, _: Option<&Selection>, _: &str, _: &[u8]) -> bool {
        true
    }

    fn list_datasets<'a>(&'a self, view: &'a dyn DataView) -> DataFuture<'a, Vec<String>> {
        Box::pin(view.scan(self.0, b"").map_ok(|record| String::from_utf8(record.key).unwrap()).try_collect())
    }

    fn list_items<'a>(&'a self, view: &'a dyn DataView, selection: &'a Selection) -> DataStream<'a, Item> {
        Box::pin(view.scan(self.0, selection.dataset.as_bytes()).map_ok(|_| Item::default()))
    }

    fn read_item<'a>(&'a self, _: &'a dyn DataView, _: &'a str, _: &'a Item) -> DataStream<'a, Bytes> {
        unreachable!("an expansion only lists")
    }

    fn check_restore<'a>(&'a self, _: &'a DatasetRestore<'a>) -> DataFuture<'a, Vec<String>> {
        unreachable!("an expansion only lists")
    }

    fn restore<'a>(&'a self, _: &'a DatasetRestore<'a>, _: &'a dyn DatasetWriter) -> DataFuture<'a, ()> {
        unreachable!("an expansion only lists")
    }
}

/// A view with these applications and their databases, and with datasets as `KIND:NAME`.
fn view(applications: &[(&str, u16)], datasets: &str) -> MemoryView {
    let mut view = MemoryView::default();
    let records = applications
        .iter()
        .map(|&(name, number)| Application { redis_database: Some(number), ..Application::new(name) });
    view.insert(
        access::APPLICATIONS_SPACE,
        DIRECTORY_KEY,
        serde_json::to_vec(&Vec::from_iter(records)).unwrap(),
    );
    for (kind, name) in datasets.split(' ').filter_map(|dataset| dataset.split_once(':')) {
        view.insert(kind, name, "");
        if kind == BUCKET {
            view.insert(spaces_naming_blobs().next().unwrap(), name, "");
        }
    }
    view
}

fn select(kind: &'static str, dataset: &str, items: ItemFilter) -> Selector {
    Selector::Dataset { kind, selection: Selection { dataset: dataset.into(), items } }
}

fn shop() -> Selector {
    Selector::Application("shop".into())
}

/// The pairs as `SOURCE>DESTINATION`, or the refusal.
async fn expand(
    selectors: &[Selector],
    new_name: Option<&str>,
    wanted: &MemoryView,
    current: &MemoryView,
) -> String {
    let kinds = Vec::from(
        [SPACE, REDIS_DATABASE, BUCKET, TOPIC].map(|name| Rc::new(NameOnlyKind(name)) as Rc<dyn DatasetKind>),
    );
    let set = SelectorSet { selectors: selectors.to_vec(), new_name: new_name.map(str::to_owned) };
    let name = |it: &Selection| format!("{}{}", it.dataset, escape_line(it.items.prefix()));
    let covers_files = wanted.space_names().iter().any(|space| names_blobs(space));
    let expander =
        RestoreExpander { kinds: DatasetKinds(kinds), wanted, covers_files, current, observer: &Silent };
    match expander.expand_set(&set).await {
        Ok(pairs) => {
            Vec::from_iter(pairs.iter().map(|it| format!("{}>{}", name(&it.source), name(&it.destination))))
                .join(" ")
        }
        Err(error) => error.to_string(),
    }
}

/// An application has its datasets of both views, and none of an application with a similar name.
#[tokio::test]
async fn an_application_selects_its_own_names() {
    let wanted = view(
        &[("shop", 1)],
        "space:app.shop space:app.shop-x redis-db:1 bucket:shop bucket:shop-x topic:shop.shop topic:shop",
    );
    let current = view(&[("shop", 1), ("copy", 2)], "bucket:shop--new bucket:copy--old redis-db:2");
    assert_eq!(
        expand(&[shop()], None, &wanted, &current).await,
        "shop>shop shop--new>shop--new 1>1 app.shop>app.shop shop.shop>shop.shop"
    );
    assert_eq!(
        expand(&[shop()], Some("copy"), &wanted, &current).await,
        "shop>copy shop--old>copy--old 1>2 app.shop>app.copy shop.shop>copy.shop"
    );
}

/// No selection writes to a Redis database that has passed to another application, or reads one that was another's.
#[tokio::test]
async fn a_reassigned_database_is_not_touched() {
    let (wanted, taken) = (view(&[("shop", 1)], "redis-db:1"), view(&[("blog", 1)], "redis-db:1"));
    let database = |number| select(REDIS_DATABASE, number, ItemFilter::All);
    assert!(expand(&[shop()], None, &wanted, &taken).await.contains("flotilla app create shop"));
    assert!(expand(&[database("1")], None, &wanted, &taken).await.contains("shop to blog"));
    assert_eq!(expand(&[], None, &wanted, &taken).await, "");
    assert_eq!(expand(&[shop()], None, &taken, &wanted).await, "");
    let moved = view(&[("blog", 1), ("shop", 2)], "redis-db:1");
    assert_eq!(expand(&[shop()], None, &wanted, &moved).await, "1>2");
    assert_eq!(expand(&[], None, &wanted, &moved).await, "1>2");
    assert_eq!(expand(&[], None, &wanted, &view(&[("shop", 2)], "redis-db:2")).await, "1>2");
    assert!(expand(&[shop(), database("2")], None, &wanted, &moved).await.contains("both 1 and 2"));
}

/// A backup without files deletes no bucket and no topic.
#[tokio::test]
async fn omitted_files_are_spared() {
    let (wanted, current) = (view(&[], "space:app.shop"), view(&[], "bucket:shop topic:shop.paid"));
    for selectors in [vec![], vec![shop()]] {
        assert_eq!(expand(&selectors, None, &wanted, &current).await, "app.shop>app.shop");
    }
}

/// Overlapping selectors restore each item once, and `--as` renames the narrowest thing of exactly one.
#[tokio::test]
async fn overlaps_are_removed() {
    let both = view(&[], "bucket:shop");
    let file = |bucket, path: &str| select(BUCKET, bucket, ItemFilter::Exact(path.into()));
    let selectors = [file("shop", "/a"), file("b", "/ab"), shop(), file("b", "/a"), file("b", "/ab")];
    assert_eq!(expand(&selectors, None, &both, &both).await, "b/a>b/a b/ab>b/ab shop>shop");
    assert_eq!(expand(&selectors[..1], Some("/z"), &both, &both).await, "shop/a>shop/z");
    assert_eq!(expand(&selectors[..1], Some(""), &both, &both).await, "--as is empty");
    assert!(expand(&selectors, Some("z"), &both, &both).await.contains("exactly one"));
}

/// `--as` refuses a name of another shape than the source, and a prefix that includes the source.
#[tokio::test]
async fn a_new_name_has_the_shape_of_the_old() {
    let both = view(&[], "bucket:shop");
    let prefix = |kind, prefix: &str| select(kind, "shop", ItemFilter::Prefix(prefix.into()));
    for (selector, name, expected) in [
        (prefix(BUCKET, "img/"), "old/", "shopimg/>shopold/"),
        (prefix(BUCKET, "img/"), "img/old/", "shopimg/>shopimg/old/"),
        (prefix(BUCKET, "img/"), "old", "separator"),
        (prefix(BUCKET, "img/"), "old-", "separator"),
        (prefix(BUCKET, "img"), "old/", "separator"),
        (prefix(SPACE, "cart:"), "old-", "shopcart:>shopold-"),
        (prefix(SPACE, "carts/"), "cart", "separator"),
        (prefix(SPACE, "carts"), "cart", "includes carts itself"),
        (prefix(SPACE, "a/b/"), "a/", "includes a/b/ itself"),
        (select(BUCKET, "shop", ItemFilter::Exact("a.png".into())), "copies/", "is a folder"),
    ] {
        let found = expand(&[selector], Some(name), &both, &both).await;
        assert!(found.contains(expected), "{name}: {found}");
    }
}

/// One empty selector is refused by name, with the closest names first.
#[tokio::test]
async fn an_empty_selection_is_refused() {
    let mut backup = MemoryView::default();
    backup.insert("archive", "a", "");
    backup.insert("billing", "a", "");
    let selectors = ["archive", "biling"].map(|name| select(SPACE, name, ItemFilter::All)).into();
    let error = require_items(&SelectorSet { selectors, new_name: None }, &[&backup]).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the backup has nothing for --space biling; the closest names are: billing, archive"
    );
}
