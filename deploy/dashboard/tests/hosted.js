// An admin reads the dashboard of tests/tests/live/team.rs on a phone, through the proxy of a worker.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { card, press, see, shoal, visit, withBrowser } from "./browser.js";

const SITE = "https://shoal.test";
const worker = shoal("node inspect --format {{.Status.Addr}} w1");
const flags = ["--no-proxy-server", `--host-resolver-rules=MAP shoal.test ${worker}`];

await withBrowser(flags, async (open) => {
  const link = shoal("user link ann");
  // A preview runs the page, but does not click.
  const preview = await open(link);
  await preview.getByRole("button", { name: "Sign in" }).waitFor();

  const page = await open(link);
  await page.setViewportSize({ width: 375, height: 740 });
  await press(page, "Sign in");
  await see(card(page, "Traffic"), "web");
  await see(page.getByRole("main"), "shoal.test");
  assert.doesNotMatch(page.url(), /code=/);
  await press(preview, "Sign in");
  await see(preview.getByRole("alert"), "used up");

  const cookies = await page.context().cookies();
  const traits = cookies.map((one) => [one.name, one.secure, one.httpOnly, one.sameSite]);
  assert.deepEqual(traits, [["__Host-shoal", true, true, "Strict"]]);

  await see(card(page, "Last backups"), "Never");
  await onlyReads(page);
  await savesARangeOfTheLog(page);
  await followsALinkFromAChat(page);

  await visit(page, "services/web/logs");
  await see(card(page, "Logs"), "hello");
  shoal("user sign-out ann");
  await see(page, "Ask an admin for a link");

  await page.goto(shoal("user link ann"));
  await press(page, "Sign in");
  await press(page, "Sign out");
  await see(page, "Ask an admin for a link");
  assert.equal(shoal("user sessions --quiet"), "");
});

/** @param {Page} page */
async function onlyReads(page) {
  await visit(page, "services/web/history");
  await see(card(page, "Revisions"), "<i>first</i>");
  await see(card(page, "Revisions"), "(claimed)");
  for (const name of ["Scale", "Terminal"]) assert.equal(await page.getByText(name).count(), 0);

  /** @type {(path: string, method?: string) => Promise<string>} */
  const ask = (path, method = "GET") =>
    page.evaluate(
      async ({ url, options }) => {
        const response = await fetch(url, options);
        return `${response.status} ${await response.text()}`;
      },
      { url: `/api${path}`, options: { method, body: method === "GET" ? null : "null" } },
    );
  for (const path of ["/shoal/v1/services/web/restart", "/shoal/v1/join-tokens"]) {
    assert.match(await ask(path, "POST"), /^403 .*can only read/);
  }
  for (const path of ["/services/web", "/shoal/v1/services/web/history", "/shoal/v1/doctor"]) {
    assert.match(await ask(path), /^200 (?!.*hunter2)/s);
  }
  assert.match(await ask("/shoal/v1/audit"), /"User":"ann".{0,40}"dashboard.sign-in"/);

  for (const path of ["overview", "routes", "services/web/logs"]) {
    await visit(page, path);
    await page.locator(".card").first().waitFor();
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), path);
  }
}

/** @param {Page} page */
async function savesARangeOfTheLog(page) {
  await visit(page, "services/web/logs");
  await page.getByLabel("From").fill("2020-01-01T00:00");
  await see(card(page, "Logs"), "hello");
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
  assert.match(readFileSync(await download.path(), "utf8"), /^\d{4}-\S+ web\.1 hello$/m);

  await page.getByLabel("To", { exact: true }).fill("2020-01-02T00:00");
  await see(card(page, "Logs"), "No output in this range");
}

/** @param {Page} page */
async function followsALinkFromAChat(page) {
  await page.goto("about:blank");
  await page.setContent(`<a href="${SITE}/?problem=replicas:stuck">stuck</a>`);
  await page.getByText("stuck").click();
  await see(card(page, "From your notification"), "stuck");
}
