//! `_headers`.

use super::TestSite;

fn site(rules: &str) -> TestSite {
    TestSite::with("_headers", rules)
}

/// All matching blocks apply from the top: values are joined, `!` removes, and the server's own headers give way.
#[test]
fn blocks_join_and_detach() {
    let site = site(
        "/*\n  X-A: 1\n  x-a: 2\n  CSP: self\n  Set-Cookie: a=1\n  Set-Cookie: b=2\n  X-Frame-Options: DENY\n\
         /*.jpg\n  X-A: 3\n  ! CSP\n  !Cache-Control\n  ! ETag\n  X-Frame-Options: DENY\n\
         /a.css\nContent-Type: text/plain\nCSP: other # kept\n! CSP\n",
    );
    for (path, name, expected) in [
        ("/", "x-a", "1, 2"),
        ("/", "set-cookie", "a=1\nb=2"),
        ("/img/a.jpg", "x-a", "1, 2, 3"),
        ("/img/a.jpg", "x-frame-options", "DENY"),
        ("/img/a.jpg", "csp", ""),
        ("/img/a.jpg", "cache-control", ""),
        ("/img/a.jpg", "etag", ""),
        ("/a.css", "content-type", "text/plain"),
        ("/a.css", "csp", "other # kept"),
        ("/blog", "x-a", ""),
    ] {
        assert_eq!(site.header(path, name), expected, "{path} {name}");
    }
}

/// Values take captures of the host and the path, which cannot add a header.
#[test]
fn values_take_captures() {
    let headers = b"/m/:title/*\n  X-M: \":title\" :splat :other\nhttps://:project.site.test/*\n  X-P: https://staging.:project.test/\n";
    let site = TestSite::publish(&[("_headers", headers), ("_redirects", b"/* /index.html 200")]);
    assert_eq!(site.header("/m/a%0D%0Ab/c/d", "x-m"), "\"a%0D%0Ab\" c/d :other");
    assert_eq!(site.header("/\nHost: shop.site.test:81", "x-p"), "https://staging.shop.test/");
    assert_eq!(site.header("/", "x-p"), "");
}

/// A page has the headers of its file and of its address, but a missing asset does not get the assets' lifetime.
#[test]
fn headers_go_with_addresses() {
    for (source, path, expected) in [
        ("/", "/index.html", "b"),
        ("/index.html", "/", "b"),
        ("/about", "/about.html", "b"),
        ("/*.html", "/about", "b"),
        ("/blog", "/blog/", "b"),
        ("/*", "/none", "b"),
        ("/img/*", "/img/none.jpg", ""),
        ("/blog", "/", ""),
    ] {
        assert_eq!(site(&format!("{source}\n  a: b")).header(path, "a"), expected, "{source} {path}");
    }
}

/// A long path cannot blow up a response's head.
#[test]
fn heads_are_bounded() {
    let headers = format!("/*\n  X-A: {}", ":splat".repeat(20));
    let site = TestSite::publish(&[("_headers", headers.as_bytes()), ("_redirects", b"/* /index.html 200")]);
    site.check(&[("/a", "200 /index.html"), (&format!("/{}", "a".repeat(4_000)), "500")]);
}
