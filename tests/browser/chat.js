// @ts-check
// Browser tests of /chat: node chat.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { dev, servers } from "./cluster.js";
import { BOUNDED, allowFailover, audit, eventually, open } from "./page.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * Opens the chat and signs a user in.
 * @param {string} node
 * @param {string} name
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
async function enter(node, name, options) {
  const { page, faults } = await open(`${node}/chat`, options);
  await page.getByLabel("Your name here").fill(name);
  // While the cluster is unavailable, the form shows an error and waits for the user.
  await eventually(async () => {
    await page.getByRole("button", { name: "Come in" }).click();
    await page.locator("#chat:not([hidden]), #hello .trouble:not(:empty)").first().waitFor({ state: "attached" });
    assert.equal(await page.locator("#hello .trouble").textContent(), "");
  });
  await page.getByLabel("Message", { exact: true }).waitFor();
  return { page, faults };
}

/**
 * @param {Page} page
 * @param {string} text
 */
async function say(page, text) {
  await page.getByLabel("Message", { exact: true }).fill(text);
  await page.keyboard.press("Enter");
}

test("people talk at different nodes, and text stays text", BOUNDED, async (t) => {
  const cluster = await dev(t);
  const ann = await enter(cluster.url(1), "ann");
  const bob = await enter(cluster.url(2), "bob", { viewport: { width: 390, height: 780 }, colorScheme: "dark" });
  const text = "<img src=x onerror=alert(1)> & \"bob\"";
  await say(ann.page, text);
  await bob.page.getByText(text).waitFor();
  assert.equal(await bob.page.locator("#messages img").count(), 0);

  // The up arrow edits the last message.
  await say(bob.page, "a mistkae");
  await ann.page.getByText("a mistkae").waitFor();
  await bob.page.locator("#messages li:not(.waiting)", { hasText: "a mistkae" }).waitFor();
  await bob.page.keyboard.press("ArrowUp");
  await say(bob.page, "a mistake");
  await ann.page.getByText("a mistake").waitFor();
  await ann.page.getByText("(edited)").waitFor();

  await say(ann.page, "/msg bob for you alone");
  await ann.page.getByRole("heading", { name: "@bob" }).waitFor();
  await bob.page.getByRole("button", { name: "Rooms and people" }).click();
  // The message's arrival replaces the buttons.
  await bob.page.getByLabel("1 for you").waitFor();
  await bob.page.getByRole("button", { name: "@ann" }).click();
  await bob.page.getByText("for you alone").waitFor();

  // A name with a space is refused as a whole, in the form and as a command.
  const rooms = () => ann.page.locator("#rooms button").allTextContents();
  await ann.page.getByLabel("Another room").fill("my room!");
  await ann.page.keyboard.press("Enter");
  await ann.page.getByRole("alert").getByText(/without spaces.*my room!/).waitFor();
  assert.equal(await ann.page.getByLabel("Another room").inputValue(), "my room!");
  await audit(ann.page, "chat");
  await ann.page.getByLabel("Another room").fill("my-room!");
  await ann.page.keyboard.press("Enter");
  await ann.page.getByRole("heading", { name: "my-room!" }).waitFor();
  // The end of a typing notice clears the status line.
  await ann.page.getByText("is writing").waitFor({ state: "hidden" });
  await say(ann.page, "/join your room");
  await ann.page.getByRole("status").getByText(/without spaces.*your room/).waitFor();
  assert.deepEqual(await rooms(), ["lobby", "@bob", "my-room!"]);

  await ann.page.getByRole("link", { name: "Console" }).click();
  await ann.page.waitForURL(`${cluster.url(1)}/`);
  assert.deepEqual([...ann.faults, ...bob.faults], []);
});

test("a room goes on at another node when its own is killed, with all that was said", BOUNDED, async (t) => {
  const cluster = await servers(t, (port) => ["--set", "services.chat.enabled=true", "--set", `services.chat.listen=127.0.0.1:${port}`]);
  const ann = await enter(cluster.url(1), "ann");
  const bob = await enter(cluster.url(2), "bob");
  await say(ann.page, "before");
  await bob.page.getByText("before").waitFor();
  await cluster.kill(1);
  await allowFailover(ann.page);
  await say(bob.page, "meanwhile");
  await ann.page.getByText("meanwhile").waitFor();
  await say(ann.page, "afterwards");
  await bob.page.getByText("afterwards").waitFor();
  const seen = (/** @type {Page} */ page) => page.locator("#messages li[data-number]").evaluateAll((lines) => lines.map((line) => line.getAttribute("data-number")));
  assert.notEqual(new URL(ann.page.url()).origin, cluster.url(1));
  await eventually(async () => assert.deepEqual(await seen(ann.page), ["1", "2", "3"]));
  await eventually(async () => assert.deepEqual(await seen(bob.page), ["1", "2", "3"]));
});

test("an open page shows the messages that follow a restore", BOUNDED, async (t) => {
  const cluster = await dev(t);
  const folder = await mkdtemp(join(tmpdir(), "flotilla-browser-"));
  t.after(() => rm(folder, { recursive: true, force: true }));
  const { page } = await enter(cluster.url(1), "ann");
  // A message has the number 0 until the cluster has confirmed it.
  const stored = page.locator('#messages li[data-number]:not([data-number="0"])');
  await say(page, "kept");
  await stored.getByText("kept").waitFor();
  await cluster.sh(`flotilla backup ${folder}/backup`);
  await say(page, "undone");
  await stored.getByText("undone").waitFor();
  await cluster.sh(`flotilla restore ${folder}/backup --space chat --replace --yes`);
  await say(page, "afterwards");
  await stored.getByText("afterwards").waitFor();
  assert.equal(await stored.count(), 2);
});
