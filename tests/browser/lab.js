// @ts-check
// Browser tests of /lab and its tab Learn: node lab.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, audit, open } from "./page.js";

test("the lab", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--only", "console,lab,learn"]);

  await t.test("a demonstration steps with and without its script, and pages lead to it", async () => {
    const { page: plain } = await open(`${cluster.url(1)}/lab`, { javaScriptEnabled: false });
    await plain.getByRole("link", { name: "raft", exact: true }).click();
    await plain.getByText("Change settings").click();
    await plain.getByLabel("nodes", { exact: true }).selectOption("5");
    await plain.getByLabel("beside", { exact: true }).selectOption("paxos");
    await plain.getByRole("button", { name: "Run" }).click();
    await plain.waitForURL(/nodes=5/);
    await plain.getByRole("link", { name: "Next step" }).click();
    await plain.waitForURL(/step=2/);
    assert.equal(await plain.locator(".lab-repeat code").textContent(), "flotilla lab raft --seed 1 --nodes 5 --beside paxos");
    const second = await plain.locator(".lab-sentence").allTextContents();
    assert.equal(second.length, 2);

    const { page, faults } = await open(plain.url(), { viewport: { width: 360, height: 740 } });
    const fits = () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);
    await page.keyboard.press("ArrowRight");
    await page.waitForURL(/step=3/);
    await page.getByRole("link", { name: "Previous step" }).click();
    await page.waitForURL(/step=2/);
    assert.deepEqual(await page.locator(".lab-sentence").allTextContents(), second);
    const slider = page.getByRole("slider");
    await slider.fill(String(Number(await slider.getAttribute("max")) - 1));
    await page.getByRole("button", { name: "Play" }).click();
    await page.locator('#lab-next[aria-disabled="true"]').waitFor();
    assert(await fits(), "the player fits a phone");

    await page.goto(`${cluster.url(2)}/lab/paxos?faults=${encodeURIComponent("<img src=x onerror=alert(1)>")}`);
    assert.match(await page.getByRole("alert").innerText(), /<img/);
    await page.getByRole("link", { name: "Learn", exact: true }).click();
    await page.waitForURL(/lab\/learn$/);
    assert(await fits(), "the index fits a phone");
    await page.locator('.learn a[href$="learn/raft"]').first().click();
    await page.locator(".learn-runs a").first().click();
    await page.locator(".lab-sentence").first().waitFor();
    assert.deepEqual(faults, []);
  });

  await t.test("/learn redirects to the tab, and unknown names get 404", async () => {
    for (const path of ["learn", "learn/paxos"]) {
      const response = await fetch(`${cluster.url(1)}/${path}`, { headers: { accept: "text/html" } });
      assert.equal(response.url, `${cluster.url(1)}/lab/${path}`);
      assert.match(await response.text(), /Paxos/);
    }
    for (const path of ["lab", "lab/learn"]) {
      const response = await fetch(`${cluster.url(1)}/${path}/nothing`);
      assert.equal(response.status, 404);
      assert.match(await response.text(), /nothing does not exist/);
    }
  });

  await t.test("every kind of page is accessible and fits a phone", async () => {
    const { page, faults } = await open(`${cluster.url(1)}/lab`);
    await audit(page, "lab");
    const paths = { raft: "raft?step=12", hashing: "hashing?step=5", learn: "learn", "own-raft": "learn/own-raft", cap: "cap" };
    await cluster.api("POST", "/v1/lab/cap?reads=stale");
    for (const [name, path] of Object.entries(paths)) {
      await page.goto(`${cluster.url(1)}/lab/${path}`);
      await audit(page, `lab-${name}`);
    }
    assert.deepEqual(faults, []);
  });
});
