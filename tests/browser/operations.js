// @ts-check
// Browser tests of the console's frame, search, Connect, Backups, Nodes and Access: node operations.js BINARY.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, open, openAction } from "./page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

test("navigation, search and Connect", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--nodes", "1"]);
  const { page, faults } = await open(`${cluster.url(1)}/connect`);
  const sidebar = page.getByRole("navigation", { name: "Pages" });

  await t.test("every endpoint has its real address, and its command reaches it", async () => {
    const { parts } = await cluster.api("GET", "/v1/services");
    for (const { listen } of parts.filter((part) => part.listen)) {
      await page.getByRole("region").filter({ hasText: listen }).getByRole("button", { name: "Copy" }).waitFor();
    }
    const replies = { "HTTP API": /\[/, "Command line and Rust client": /n1/, Redis: /PONG/, S3: /Buckets/, DNS: /status:/, "Prometheus API": /success/ };
    for (const [name, reply] of Object.entries(replies)) {
      const command = await page.getByRole("region", { name, exact: true }).locator("pre").innerText();
      assert.match(await cluster.sh(command), reply, command);
    }
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await page.getByRole("region", { name: "Redis" }).getByRole("button", { name: "Copy" }).click();
    await eventually(async () => assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^redis-cli/));
    await audit(page, "connect");
  });

  await t.test("Connect starts with an application's settings, and the protocols have their names", async () => {
    const profiles = await mkdtemp(join(tmpdir(), "flotilla-browser-"));
    t.after(() => rm(profiles, { recursive: true }));
    const printed = await cluster.sh(`export XDG_CONFIG_HOME=${profiles}; flotilla app create shop && flotilla app env shop`);
    const shown = await page.locator(".variables", { hasText: "REDIS_URL=redis://default:TOKEN@" }).innerText();
    assert.deepEqual((await page.locator(".variables dt").allTextContents()).slice(0, 4), ["Redis", "S3", "Kafka", "OpenTelemetry"]);
    const addresses = (text) => text.match(/^(AWS_ENDPOINT_URL|KAFKA_BOOTSTRAP_SERVERS|OTEL_EXPORTER_OTLP_ENDPOINT)=.*/gm);
    assert.equal(addresses(shown).length, 3);
    assert.deepEqual(addresses(shown), addresses(printed));
    assert.deepEqual((await page.locator(".endpoints h2").allTextContents()).slice(0, 4), ["Redis", "S3", "Kafka", "OpenTelemetry"]);
    for (const name of ["S3", "Kafka", "etcd", "ZooKeeper"]) await sidebar.getByRole("link", { name }).waitFor();
    await audit(page, "connect-application");
  });

  await t.test("six groups lead to pages that load, and old addresses redirect", async () => {
    assert.deepEqual(await sidebar.locator("p").allTextContents(), ["Cluster", "Data", "Messaging", "Traffic", "Jobs", "Observability"]);
    for (const url of await sidebar.getByRole("link").evaluateAll((links) => links.map((link) => link.href))) {
      await eventually(async () => assert.equal((await fetch(url)).status, 200, url));
    }
    const moved = { "/held": "/locks", "/log?words=x": "/logs/log?words=x", "/pubsub": "/topics/pubsub", "/learn/raft": "/lab/learn/raft", "/sample": "/connect" };
    for (const [old, path] of Object.entries(moved)) {
      const { status, url } = await fetch(cluster.url(1) + old, { headers: { accept: "text/html" } });
      assert.deepEqual([status, url], [200, cluster.url(1) + path]);
    }
  });

  await t.test("a page says when it stops updating, and recovers", async () => {
    await page.route("**/connect", (route) => route.fulfill({ status: 503, json: { detail: MARKUP } }));
    const warning = page.getByText("Not updated since").filter({ hasText: MARKUP });
    await warning.waitFor();
    await page.unroute("**/connect");
    await warning.waitFor({ state: "hidden" });
  });

  await t.test("the key / starts a search that finds every kind of thing", async () => {
    await cluster.api("PUT", `/v1/kv/${encodeURIComponent(`my-shop ${MARKUP}`)}`, "v");
    await cluster.api("PUT", "/v1/files/photos/shop.txt", "v");
    await cluster.api("PUT", "/v1/registry/shop/a", { address: "127.0.0.1", port: 1, ttl_ms: 0 });
    await cluster.api("PUT", "/v1/schedule/shop", { when: { cron: "@yearly" }, do: { message: { topic: "ticks" } } });
    await cluster.api("POST", "/v1/work/jobs/shop/programs", { command: ["true"] });
    await cluster.sh("flotilla topic create shop");
    await page.keyboard.press("/");
    await page.keyboard.type("SHOP\n");
    await page.waitForURL(/\/search/);
    await eventually(async () => {
      await page.reload();
      assert(await page.getByRole("link", { name: MARKUP }).isVisible());
      const kinds = await page.locator(".hits .badge").allTextContents();
      assert.deepEqual(["key", "file", "topic", "service", "job", "schedule"].filter((kind) => !kinds.includes(kind)), []);
    });
    for (const url of await page.locator(".hits a").evaluateAll((links) => links.map((link) => link.href))) {
      await eventually(async () => assert.equal((await fetch(url)).status, 200, url));
    }
    await audit(page, "search");
  });

  await t.test("in a low window the sidebar shows the current page", async () => {
    await page.setViewportSize({ width: 1280, height: 600 });
    await page.goto(`${cluster.url(1)}/logs`);
    assert(await sidebar.locator("[aria-current]").evaluate((link) => link.getBoundingClientRect().bottom <= innerHeight));
  });

  await t.test("on a phone the sidebar is a menu", async () => {
    await page.setViewportSize({ width: 390, height: 844 });
    await sidebar.waitFor({ state: "hidden" });
    await page.getByRole("button", { name: "Menu" }).press("Enter");
    await sidebar.getByRole("link", { name: "Nodes" }).click();
    await page.getByRole("heading", { name: "Raft groups" }).waitFor();
  });
  assert.deepEqual(faults, []);
});

test("Backups lists the points and previews a restore", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--nodes", "1", "--only", "console"]);
  const folder = await mkdtemp(join(tmpdir(), "flotilla-browser-"));
  t.after(() => rm(folder, { recursive: true, maxRetries: 5 }));
  const { page, faults } = await open(`${cluster.url(1)}/backups`);
  await page.getByText("The nodes record no restore points").waitFor();
  await audit(page, "backups-empty");

  const key = `/v1/kv/${encodeURIComponent(MARKUP)}`;
  await cluster.api("PUT", key, "old");
  await cluster.sh(`flotilla restore-point schedule create ${folder} --every 1h`);
  await page.getByRole("link", { name: "Choose" }).first().click();
  await page.waitForURL(/at=/);
  await audit(page, "backups");
  await cluster.api("PUT", key, "newer");
  await page.getByLabel("Only this key").fill(MARKUP);
  await page.getByRole("button", { name: "Preview" }).click();
  await page.getByRole("region", { name: "To change" }).getByText(MARKUP).first().waitFor();
  await audit(page, "backups-preview");
  assert.deepEqual(faults, []);
});

test("Nodes and Access, with tokens", BOUNDED, async (t) => {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-browser-"));
  t.after(() => rm(folder, { recursive: true }));
  const [file, admin] = [join(folder, "token"), `fl_first_${randomBytes(32).toString("hex")}`];
  await writeFile(file, admin, { mode: 0o600 });
  const settings = ["--set", "access.tokens=required", "--set", `access.first_token_file=${file}`];
  const cluster = await dev(t, ["--nodes", "4", "--only", "console", ...settings], admin);
  const signIn = async (path, token) => {
    const opened = await open(cluster.url(1) + path);
    await opened.page.getByLabel("Token").fill(token);
    await opened.page.getByRole("button", { name: "Sign in" }).click();
    await opened.page.waitForURL(cluster.url(1) + path);
    return opened;
  };
  const { page, faults } = await signIn("/access", admin);
  const row = (name) => page.locator(`tr[data-name="${name}"]`);
  const statusFor = async (token, key) => {
    return (await fetch(`${cluster.url(1)}/v1/kv/${key}`, { headers: { authorization: `Bearer ${token}` } })).status;
  };

  await t.test("a token is created, rotated and revoked, and the audit log says so", async () => {
    await assert.rejects(act(page, "Create token", { Name: "No Name" }), /lowercase letters/);
    await assert.rejects(act(page, "Create token", { Name: "app", Lifetime: "soon" }), /Lifetime: expected a duration/);
    const created = await act(page, "Create token", { Name: "app", Role: "write", Keys: `default/app, default/${MARKUP}`, Lifetime: "2d" });
    assert.deepEqual([await statusFor(created.result, "app1"), await statusFor(created.result, "other")], [404, 403]);
    await row("app").filter({ hasText: "expiring" }).filter({ hasText: MARKUP }).waitFor();
    await audit(page, "access");

    const rotated = await act(row("app"), "Rotate", { "Keep the old secret for": "0", "Accept a ZooKeeper password": true, User: "ada", Password: "one" });
    await row("app").filter({ hasText: "zookeeper:ada" }).waitFor();
    await eventually(async () => assert.deepEqual([await statusFor(created.result, "app1"), await statusFor(rotated.result, "app1")], [401, 404]));

    // The dialog opens on Cancel.
    const dialog = await openAction(row("app"), "Revoke");
    await audit(page, "access-dialog");
    await page.keyboard.press("Enter");
    await dialog.waitFor({ state: "hidden" });
    assert.equal(await statusFor(rotated.result, "app1"), 404);
    const revoked = await act(row("app"), "Revoke");
    await eventually(async () => assert.equal(await statusFor(rotated.result, "app1"), 401));
    await writeFile(join(folder, "FILE"), "ZOOKEEPER_USERNAME=ada\nZOOKEEPER_PASSWORD=one\n", { mode: 0o600 });
    await cluster.sh([`cd '${folder}'`, created.command, rotated.command, revoked.command].join(" && "));

    await page.getByRole("link", { name: "Audit log" }).click();
    await page.getByRole("row", { name: "DELETE /v1/tokens/app" }).filter({ hasText: "first" }).first().waitFor();
    await audit(page, "access-audit");
  });

  await t.test("rights are edited without a new secret, and an S3 key is issued", async () => {
    await page.goto(`${cluster.url(1)}/access`);
    const listed = async (name) => (await cluster.api("GET", "/v1/tokens")).tokens.find((token) => token.name === name);
    const { result: token } = await act(page, "Create token", { Name: "job", Keys: "default/a", redis: true });
    const widened = await act(row("job"), "Edit", { logs: true });
    assert.equal(widened.command, "flotilla token edit job --role read --keys default/a --service logs --service redis");
    assert.deepEqual((await listed("job")).services, ["logs", "redis"]);
    const scoped = await act(row("job"), "Edit", { Role: "", Scopes: "keys:read:default/b*\nlogs:send" });
    await eventually(async () => assert.deepEqual([await statusFor(token, "a1"), await statusFor(token, "b1")], [403, 404]));
    await row("job").getByRole("cell", { name: "scoped", exact: true }).waitFor();
    assert.equal((await act(row("job"), "Edit")).command, scoped.command);
    await cluster.sh(`${scoped.command} && ${widened.command}`);

    const key = await act(page, "Create S3 key", { Name: "uploads", Role: "write", Buckets: "photos, videos" });
    assert.match(key.result, /^AWS_ACCESS_KEY_ID=\S+\nAWS_SECRET_ACCESS_KEY=\S+$/);
    const { keys, services } = await listed("uploads");
    assert.deepEqual([keys, services], [["files/photos/", "files/videos/"], ["s3"]]);
    assert.match((await act(row("uploads"), "Rotate", { "Also issue an S3 key": true })).result, /^FLOTILLA_TOKEN=fl_.*\nAWS_/);
    await cluster.sh(`flotilla token revoke uploads && ${key.command}`);
    await openAction(page, "Create token");
    await audit(page, "access-create");
  });

  await t.test("a token without the cluster's information sees endpoints, but no applications", async () => {
    const { token } = await cluster.api("POST", "/v1/tokens", { name: "viewer", role: "read", keys: ["*"], services: ["console"] });
    const { page: viewer } = await signIn("/connect", token);
    await viewer.getByText(/applications cannot be shown.*viewer/).waitFor();
    await viewer.getByRole("region", { name: "HTTP API" }).waitFor();
    await viewer.close();
  });

  await t.test("each node has a page", async () => {
    await page.goto(`${cluster.url(1)}/nodes`);
    await row(2).getByRole("link", { name: "n2" }).click();
    await page.getByRole("region", { name: "Replicas" }).locator(".badge").first().waitFor();
    await audit(page, "node");
    await page.goto(cluster.url(1));
    await page.getByRole("link", { name: "node 3", exact: true }).press("Enter");
    await page.getByRole("heading", { name: "n3", exact: true }).waitFor();
    assert.equal((await page.goto(`${cluster.url(1)}/nodes?node=${MARKUP}`)).status(), 404);
    await page.getByText(`no node ${MARKUP}`).waitFor();
  });

  await t.test("the sign-in form says why a token cannot open the console", async () => {
    const { token } = await cluster.api("POST", "/v1/tokens", { name: "queue", role: "write", services: ["redis"] });
    const { page: refused } = await open(cluster.url(1));
    await refused.getByLabel("Token").fill(token);
    await refused.getByRole("button", { name: "Sign in" }).click();
    await refused.getByRole("alert").filter({ hasText: "the token queue" }).waitFor();
    assert.deepEqual(await refused.context().cookies(), []);
    await audit(refused, "sign-in");
  });

  await t.test("a reader sees no tokens and can drain no node, and its page notices the revocation", async () => {
    const { token } = await cluster.api("POST", "/v1/tokens", { name: "reader", role: "read" });
    const { page: reader } = await signIn("/access", token);
    await reader.getByText("Only an admin token").waitFor();
    assert.equal(await reader.getByRole("table").count(), 0);
    await reader.getByRole("link", { name: "Nodes" }).click();
    assert(await reader.getByRole("button", { name: "Drain" }).first().isDisabled());
    await cluster.api("DELETE", "/v1/tokens/reader");
    await reader.getByText("your token is no longer valid").first().waitFor();
    await reader.close();
  });

  await t.test("leadership moves, and a node is drained and undrained", async () => {
    const map = () => cluster.api("GET", "/v1/cluster/map");
    await page.goto(`${cluster.url(1)}/nodes`);
    // The balancer may be changing the group's members.
    await eventually(async () => {
      const { command } = await act(row("g0"), "Transfer leadership");
      const { groups } = await (await fetch(`${cluster.url(Number(command.at(-1)))}/v1/status`, { headers: { authorization: `Bearer ${admin}` } })).json();
      assert.equal(groups.find((group) => group.id === 0).role, "leader");
      await cluster.sh(command);
    });
    const drained = await act(row(3), "Drain");
    await eventually(async () => assert.equal((await map()).nodes[2].state, "draining"));
    await row(3).getByText("draining").waitFor();
    await audit(page, "nodes");
    const undrained = await act(row(3), "Undrain");
    await eventually(async () => assert.equal((await map()).nodes[2].state, "up"));
    await cluster.sh(`${drained.command} && ${undrained.command}`);
  });
  assert.deepEqual(faults, []);
});
