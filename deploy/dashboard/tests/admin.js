// An administrator runs the cluster of tests/tests/live/dashboard.rs.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { card, press, see, shoal, visit, withDashboard } from "./browser.js";

const MARKUP = "<i>markup</i>";

/** @param {string} member */
const specOfWeb = (member) => shoal(`service inspect --format {{.Spec.${member}}} web`);

await withDashboard(async ({ nextLink, open }) => {
  const link = await nextLink();
  const page = await open(link);
  await see(card(page, "Problems"), "stuck");
  assert.doesNotMatch(page.url(), /code=/);

  const second = await open(link);
  await see(second, "Open a new link");
  await second.goto(await nextLink());
  await see(card(second, "Problems"), "stuck");
  await second.close();

  await mutesAProblem(page);
  await showsTheUseOfNodes(page);
  await markupStaysText(page);
  await scalesByKeyboard(page);
  await usesTheTerminalOnAnotherNode(page);
  await promotesAndRollsBack(page);
  await showsARoute(page);
  await drainsAndActivates(page);
  await movesAndSavesAVolume(page);
  await restartsAService(page);
  await runsAJob(page);
  await asksTheDoctor(page);
  await makesAJoinToken(page);
  await everyPageFitsAPhone(page);
  await showsALostConnection(page);
});

/** @type {(page: Page, verb: string) => Promise<void>} */
async function confirm(page, verb) {
  await press(page.getByRole("dialog"), verb);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** @param {Page} page */
async function mutesAProblem(page) {
  const count = page.getByRole("link", { name: "Overview" }).getByTitle("Problems");
  const verdict = page.getByText("The cluster has no problems");
  await see(count, /^1$/);
  assert.equal(await verdict.count(), 0);

  await press(card(page, "Problems"), "Mute");
  await page.getByLabel("Duration").selectOption("8 hours");
  await confirm(page, "Mute");
  await see(card(page, "Muted problems"), "stuck");
  await verdict.waitFor();
  assert.equal(await count.count(), 0);

  await press(card(page, "Muted problems"), "Unmute");
  await confirm(page, "Unmute");
  await see(card(page, "Problems"), "stuck");
  assert.equal(await verdict.count(), 0);
}

/** @param {Page} page */
async function showsTheUseOfNodes(page) {
  const share = /^[1-9]\d*%$/;
  await see(card(page, "Memory in use"), share);
  await see(card(page, "Memory in use"), "% reserved");

  await visit(page, "nodes");
  await see(page.locator('[data-label="Disk in use"]'), /\d% of/);
}

/** @param {Page} page */
async function markupStaysText(page) {
  const places = { stacks: "All stacks", "services/stuck": "Details", "services/web/logs": "Logs" };
  for (const [path, name] of Object.entries(places)) {
    await visit(page, path);
    await see(card(page, name), MARKUP);
    assert.equal(await page.locator("i").count(), 0);
  }
}

/** @param {Page} page */
async function scalesByKeyboard(page) {
  await visit(page, "services");
  await see(page, "All services");
  await page.keyboard.type("/web");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await see(card(page, "Rollout"), "2 of 2 running");

  await page.getByRole("button", { name: "Scale" }).press("Enter");
  await page.getByRole("dialog").waitFor();
  await page.keyboard.type("3\n");
  await see(card(page, "Rollout"), "3 of 3 running");
  assert.equal(specOfWeb("Mode.Replicated.Replicas"), "3");
}

/** @param {Page} page */
async function usesTheTerminalOnAnotherNode(page) {
  await visit(page, "services/web/terminal");
  const task = await page.locator("option", { hasText: "on w1" }).first().getAttribute("value");
  await page.getByRole("combobox").selectOption(task);
  await press(page, "Connect");
  await see(card(page, "Terminal"), "/ #");

  await page.keyboard.type("echo -e '\\e[38;2;1;2;3m'sum-$((40+2)); exit 7\n");
  await see(page, "exited with status 7");
  await page.locator('[style*="rgb(1, 2, 3)"]', { hasText: "sum-42" }).waitFor();

  await page.keyboard.press("Shift+Tab");
  await see(page.locator(":focus"), "Connect");
}

/** @param {Page} page */
async function promotesAndRollsBack(page) {
  await visit(page, "services/web");
  await press(page, "Change image");
  await page.getByRole("textbox", { name: "Image" }).fill("page:2");
  await confirm(page, "Update");
  await press(page, "Promote");
  await see(card(page, "Rollout"), /\d outdated/);
  await confirm(page, "Promote");
  await see(page, /^Healthy$/);
  assert.match(specOfWeb("TaskTemplate.ContainerSpec.Image"), /^page:2/);

  await press(page, "Roll back");
  await page.getByRole("combobox").waitFor();
  await confirm(page, "Roll back");
  await see(card(page, "Rollout"), "rollback completed");
  assert.match(specOfWeb("TaskTemplate.ContainerSpec.Image"), /^page:1/);
}

/** @param {Page} page */
async function drainsAndActivates(page) {
  await visit(page, "nodes");
  await card(page, "All nodes").getByText("w1").click();
  await press(page, "Drain");
  await see(page.getByRole("dialog"), /Volume rows.* of db can move/);
  await page.getByLabel("Deadline").fill("soon");
  await page.keyboard.press("Enter");
  await see(page.getByRole("alert"), "Invalid deadline");

  await page.getByLabel("Deadline").fill("");
  await confirm(page, "Drain");
  await see(page, /^Drained$/);
  assert.equal(shoal("node ps -q --filter desired-state=running w1"), "");
  shoal("node drain w1");
  assert.equal(shoal("volume ls --cluster --format {{.Node}}"), "m1");

  await press(page, "Activate");
  await confirm(page, "Activate");
  assert.equal(shoal("node inspect --format {{.Spec.Availability}} w1"), "active");
}

/** @param {Page} page */
async function movesAndSavesAVolume(page) {
  await visit(page, "services/db");
  await card(page, "Settings").getByRole("link", { name: "rows" }).click();

  shoal("swarm update --volume-bandwidth 10kbit");
  await press(page, "Move");
  await confirm(page, "Move");
  await card(page, "Move to w1").waitFor();
  await press(page, "Cancel the move");
  await confirm(page, "Cancel the move");

  shoal("swarm update --volume-bandwidth none");
  await press(page, "Move");
  await confirm(page, "Move");
  await see(page, "On w1, used by db");
  assert.equal(shoal("volume ls --cluster --format {{.Node}}"), "w1");

  await press(page, "Back up now");
  await press(page.getByRole("dialog"), "Back up");
  await see(page.getByRole("alert"), "nothing to back up");

  shoal("service update -d --backup shelf db");
  await press(page.getByRole("dialog"), "Back up");
  await see(page.getByRole("dialog"), /db\.1: saved .* to shelf/);
  await confirm(page, "Close");
  await see(card(page, "Backups"), "shelf");

  shoal("service update -d --volume-copies 1 db");
  await see(card(page, "Standby copies"), "m1");
}

/** @param {Page} page */
async function restartsAService(page) {
  const task = () => shoal("service ps -q --filter desired-state=running db");
  const before = task();

  await visit(page, "services/db");
  await see(card(page, "Settings"), "password at /run/secrets/password");
  await see(card(page, "Settings"), "64 MiB of memory");
  await press(page, "Restart");
  await confirm(page, "Restart");
  await see(card(page, "Rollout"), "update completed");
  assert.notEqual(task(), before);

  await visit(page, "services/db/history");
  await see(page.getByRole("row", { name: "Restart" }), "(claimed)");
  await see(page.getByRole("insertion"), "shelf");
}

/** @param {Page} page */
async function runsAJob(page) {
  const job = "--mode replicated-job --schedule @yearly --stop-signal KILL";
  shoal(`service create -d --name report ${job} page:1 sleep 3600`);
  await visit(page, "services/report");
  await see(card(page, "Next run"), /^In \d/);
  await press(page, "Run now");
  await confirm(page, "Run");
  await see(card(page, "Last runs"), "Running");
  await see(page.locator(".page-header"), "Running");

  shoal("service update -d --args true report");
  await press(page, "Run now");
  await confirm(page, "Stop and run again");
  await see(card(page, "Last runs"), "Replaced");
  await see(card(page, "Last runs"), "Completed");
}

/** @param {Page} page */
async function asksTheDoctor(page) {
  await page.getByRole("link", { name: "Doctor" }).click();
  await see(page, "2 nodes checked");
  await see(page, "Restarts tasks");

  const answer = page.waitForResponse("**/doctor");
  await press(page, "Check again");
  assert.ok((await answer).ok());
}

/** @param {Page} page */
async function makesAJoinToken(page) {
  await visit(page, "nodes");
  await press(page, "Add a node");
  await press(page, "Create token");
  await see(page, /shoal swarm join --token SWMTKN-\S+ [\d.]+:2377/);
  await page.keyboard.press("Escape");
  assert.equal(shoal("swarm join-token ls --format {{.Role}}:{{.UsesLeft}}"), "worker:1");
}

/** @param {Page} page */
async function showsARoute(page) {
  shoal("service create -d --name site --route site.test:80 --stop-signal KILL page:1 httpd -f");
  await page.getByRole("link", { name: "Routes" }).click();
  const routes = card(page, "All routes");
  await see(routes, "https://site.test");
  await see(routes, "1 of 1 ready");
  await see(routes, /^Valid$/);

  await routes.getByRole("link", { name: "site" }).click();
  await see(card(page, "Routes"), "port 80");
  await card(page, "Requests").locator("canvas").waitFor();
}

/** @param {Page} page */
async function everyPageFitsAPhone(page) {
  const width = 375;
  const contents = {
    overview: card(page, "Recent changes").getByText("Job report"),
    services: card(page, "All services"),
    "services/stuck": card(page, "Diagnosis").getByText("constraint"),
    "services/web": card(page, "Memory").locator("canvas"),
    "services/report": card(page, "Last runs").getByText("Completed"),
    "services/web/history": card(page, "Revisions").getByText("page:2"),
    [`stacks/${encodeURIComponent(MARKUP)}`]: card(page, "Services").getByText("stuck"),
    routes: card(page, "All routes").getByText("site.test"),
    nodes: card(page, "All nodes"),
    [`nodes/${shoal("node ls -q --filter name=w1")}`]: card(page, "Memory in use"),
    volumes: card(page, "All volumes").getByText("rows"),
    "volumes/rows": card(page, "Backups").getByText("shelf"),
    doctor: page.getByRole("article"),
    events: card(page, "Latest events").getByText("Task report.1 completed on"),
    audit: card(page, "Latest entries").getByText("drain"),
  };

  await page.setViewportSize({ width, height: 700 });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.mouse.move(0, 0);
  for (const [path, content] of Object.entries(contents)) {
    await visit(page, path);
    await content.first().waitFor();
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, path);
  }
}

/** @param {Page} page */
async function showsALostConnection(page) {
  await visit(page, "events");
  shoal("lab kill -9 --name dashboard m1");
  await see(page.getByRole("alert"), "Connection lost");

  shoal("lab start --name dashboard m1");
  await see(page, /^Live$/);
  shoal("service scale -d stuck=0");
  await see(page, "Service stuck was scaled from 1 to 0 replicas.");
}
