//! `_redirects`, and the redirects that need no rule.

use super::TestSite;
use proptest::prelude::*;

fn site(rules: &str) -> TestSite {
    TestSite::with("_redirects", rules)
}

/// A file answers under its path, a page also without its ending, and an index under its folder.
#[test]
fn pages_are_found() {
    site("").check(&[
        ("/", "200 /index.html"),
        ("/about", "200 /about.html"),
        ("/blog/", "200 /blog/index.html"),
        ("/blog", "301 /blog/"),
        ("/none", "404 /404.html"),
    ]);
}

/// Every redirect keeps the query unless its target has one, and the fragment stays last.
#[test]
fn redirects_keep_the_query() {
    let rules = "/old /new\n/own /new?a=1\n/none /new?\n/part /new#top 302 # why\n/far https://x.test\n/api/* http://x.test/:splat 200";
    site(rules).check(&[
        ("/blog?code=a%2Fb+c&x", "301 /blog/?code=a%2Fb+c&x"),
        ("/old/?page=2", "301 /new?page=2"),
        ("/own?page=2", "301 /new?a=1"),
        ("/none?page=2", "301 /new"),
        ("/part?page=2", "302 /new?page=2#top"),
        ("/far?q=ü", "301 https://x.test?q=%C3%BC"),
        ("/api/a?b=c", "proxy http://x.test/a?b=c"),
    ]);
}

/// What a visitor wrote stays text in the part of the URL where a rule puts it.
#[test]
fn captures_stay_text() {
    let rules = "/s/* /new/:splat\n/q/:a/:b /find?a=:a&b=:b\n/über /größe\n/r/* /:splat 200\n/id v=:v http://x.test/pub/:v 200\n\
                 /dot* http://x.test/pub/:splat 200\n/idn https://bücher.test/";
    site(rules).check(&[
        ("/a%20b%3F%23%C3%BC%25", "301 /a%20b%3F%23%C3%BC%25/"),
        ("/s/a%20b%3F%23%25%2F%2B/ü", "301 /new/a%20b%3F%23%25%2F%2B/%C3%BC"),
        ("/s/%0D%0Ax:100%", "301 /new/%0D%0Ax:100%25"),
        ("/q/x&y=1+2/:a", "301 /find?a=x%26y%3D1%2B2&b=:a"),
        ("/%c3%bcber", "301 /gr%C3%B6%C3%9Fe"),
        ("/r/a%20b%3F%23%C3%BC%25/", "200 /a b?#ü%/index.html"),
        ("/id?v=a+b/c%3F", "proxy http://x.test/pub/a%20b%2Fc%3F"),
        ("/id?v=../admin", "400"),
        ("/dot../admin", "400"),
        ("/idn", "301 https://xn--bcher-kva.test/"),
    ]);
}

/// No path turns into another host.
#[test]
fn the_host_stays() {
    let rules = "/go/* /:splat\n/two/*/* /:splat1/:splat2\n/glue* https://x.test:splat\n/sub/:name https://:name.x.test/\n/to u=:u /:u";
    site(rules).check(&[
        ("//blog", "301 /blog/"),
        ("/go//other.test", "301 /other.test"),
        ("/go/%2Fother.test", "301 /other.test"),
        ("/go/%5Cother.test", "400"),
        ("/two/a/b", "301 /a/b"),
        ("/glue.other.test", "301 https://x.test/.other.test"),
        ("/glue@other.test", "301 https://x.test/@other.test"),
        ("/sub/shop", "301 https://shop.x.test/"),
        ("/sub/other.test%23", "400"),
        ("/to?u=//other.test", "301 /%2F%2Fother.test"),
    ]);
}

/// The first rule counts; a file shadows it unless it is forced; a rewrite never consults the rules again.
#[test]
fn files_shadow_rules() {
    let rules = "/about /x\n/a.css /b.css 302!\n/secret/*.pdf /about 403!\n/gone /none 410\n/legal /about 451\n/a /b 200\n\
                 /b /about 200\n/img/* 200!\n/* /blog 200";
    site(rules).check(&[
        ("/about", "200 /about.html"),
        ("/a.css", "302 /b.css"),
        ("/secret/a.pdf", "403 /about.html"),
        ("//secret%2F/a%2Epdf", "403 /about.html"),
        ("/gone", "410 /404.html"),
        ("/legal", "451 /about.html"),
        ("/a", "404 /404.html"),
        ("/img/a.jpg", "200 /img/a.jpg"),
        ("/x/y", "200 /blog/index.html"),
    ]);
    site("/* /index.html 200!").check(&[("/", "200 /index.html"), ("/about", "200 /index.html")]);
}

/// A rule can add or remove a trailing slash without sending the browser round in a circle.
#[test]
fn no_redirect_leads_to_itself() {
    site("/x /x/\n/blog/ /blog 301!\n/about /about#top 302!").check(&[
        ("/x", "301 /x/"),
        ("/x/", "404 /404.html"),
        ("/blog/", "301 /blog"),
        ("/blog", "200 /blog/index.html"),
        ("/about?a", "200 /about.html"),
    ]);
}

/// Placeholders follow both platforms, and a fragment in a source is ignored.
#[test]
fn placeholders_are_filled_in() {
    let rules = "/n/:name/:names /:names-:name\n/p/:post-id /q/:post-id\n/f/:slug.html /f/:slug\n/v:n/* /:n/:splat/x\n/h#part /i";
    site(rules).check(&[
        ("/n/a/b/", "301 /b-a"),
        ("/p/7", "301 /q/7"),
        ("/f/a.b.html", "301 /f/a.b"),
        ("/v2", "301 /2/x"),
        ("/h", "301 /i"),
    ]);
}

/// An absolute source matches its host, and `http://` only requests that were not encrypted.
#[test]
fn absolute_sources_match_their_host() {
    let rules = "http://site.test/* https://site.test/:splat 301!\nhttps://www.site.test/* https://site.test/:splat 308!";
    site(rules).check(&[
        ("/about?a", "301 https://site.test/about?a"),
        ("/about\nHost: site.test\nX-Forwarded-Proto: https", "200 /about.html"),
        ("/about\nHost: WWW.site.test.:8081", "308 https://site.test/about"),
        ("/about\nHost: other.test", "200 /about.html"),
    ]);
}

/// A rule with parameters matches exactly those, in any order, and consumes them.
#[test]
fn query_parameters_match_exactly() {
    site("/s id=:id k=:k /b/:k/:id\n/s id=:id /b/:id\n/s page=news /news\n/i.php?p=a+b /ab").check(&[
        ("/s?k=x&id=7", "301 /b/x/7"),
        ("/s?id=7", "301 /b/7"),
        ("/s?id=7&other=1", "404 /404.html"),
        ("/s", "404 /404.html"),
        ("/s?page=news", "301 /news"),
        ("/s?page=old", "404 /404.html"),
        ("/i.php?p=a%20b", "301 /ab"),
    ]);
}

/// Country, language and cookie choose the rule, and `Vary` names them whether or not the rule applied.
#[test]
fn conditions_choose_and_vary() {
    let rules = "/ /il 302! country=IL Language=he\n/ /anz 302! Country=au,nz\n/ /de/ 200! Language=de,fr-CH\n/* /beta 302 Cookie=a,Beta";
    let site = site(rules);
    site.check(&[
        ("/\nCF-IPCountry: NZ", "302 /anz"),
        ("/\nCloudFront-Viewer-Country: US\nCookie: x=1; nf_country=au", "302 /anz"),
        ("/\nX-Country: IL", "200 /index.html"),
        ("/\nX-Country: IL\nAccept-Language: he-IL,en;q=0.5", "302 /il"),
        ("/\nAccept-Language: de-AT", "200 /de/index.html"),
        ("/\nAccept-Language: en, de;q=0.9", "200 /index.html"),
        ("/\nAccept-Language: fr", "200 /index.html"),
        ("/\nAccept-Language: en\nCookie: nf_lang=fr-ch", "200 /de/index.html"),
        ("/x\nCookie: beta=", "302 /beta"),
        ("/x\nCookie: x=beta", "404 /404.html"),
    ]);
    let vary = site.header("/", "vary");
    assert!(["cf-ipcountry", "accept-language", "cookie"].iter().all(|name| vary.contains(name)), "{vary}");
    assert_eq!(site.header("/x", "vary"), "cookie");
    assert_eq!(site.header("/a.css", "vary"), "");
}

proptest! {
    /// Whatever the path, a redirect to a path stays on this host, and its `Location` is plain ASCII.
    #[test]
    fn any_path_stays_here(path in "(/|%2[fF5e]|%5C|%0A|%|\\.|a|ü|:splat|\\?|#|@){0,12}") {
        static SITE: std::sync::LazyLock<TestSite> =
            std::sync::LazyLock::new(|| site("/:a/* /:splat/:a\n/a* /:splat?:splat\n/* /:splat/"));
        let outcome = SITE.request(&format!("/{path}")).0;
        if let Some(location) = outcome.strip_prefix("301 ") {
            prop_assert!(location.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\'), "{location}");
            prop_assert!(location.starts_with('/') && !location.starts_with("//"), "{location}");
        }
    }
}
