// Starts `shoal dashboard` and headless Chromium for the scripts that tests/src/browser.rs runs.
// A script's arguments are the program `shoal` and the flags that select its daemon.

/** @import { Browser, Page, Locator } from "playwright-core" */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

/** Other tests run at the same time. */
const DEADLINE_MS = 90_000;

const [program = "shoal", ...flags] = process.argv.slice(2);

/** @param {string} line Is split at spaces. */
export function shoal(line) {
  return execFileSync(program, [...flags, ...line.split(" ")], { encoding: "utf8" }).trim();
}

/** @type {(scope: Page | Locator, text: string | RegExp) => Promise<void>} */
export const see = (scope, text) => scope.getByText(text).first().waitFor();

/** @type {(scope: Page | Locator, name: string) => Promise<void>} */
export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();

/** @type {(page: Page, name: string) => Locator} */
export const card = (page, name) => page.getByRole("region", { name, exact: true });

/** @type {(page: Page, path: string) => Promise<unknown>} */
export const visit = (page, path) => page.goto(new URL(`#/${path}`, page.url()).href);

/**
 * @typedef {object} Session
 * @property {() => Promise<string>} nextLink
 * @property {(link: string) => Promise<Page>} open Opens a link with empty storage and caches.
 */

/** @param {(session: Session) => Promise<void>} script */
export async function withDashboard(script) {
  const server = spawn(program, [...flags, "dashboard"], { stdio: ["pipe", "pipe", "inherit"] });
  const links = createInterface(server.stdout)[Symbol.asyncIterator]();
  let linkCount = 0;

  async function nextLink() {
    if (linkCount++ > 0) server.stdin.write("\n");
    return (await links.next()).value ?? assert.fail("the dashboard has exited");
  }

  try {
    await withBrowser([], (opener) => script({ nextLink, open: opener }));
  } finally {
    server.kill();
  }
}

/**
 * Fails also if a page throws, breaks its content security policy, or asks another server.
 * @param {string[]} args Further flags of Chromium.
 * @param {(open: Session["open"]) => Promise<void>} script
 */
export async function withBrowser(args, script) {
  const browser = await chromium.launch({
    executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
    args: ["--disable-gpu", "--disable-quic", "--disable-sync", ...args],
  });
  /** @type {string[]} */
  const faults = [];

  try {
    await script((link) => open(browser, link, faults));
    assert.deepEqual(faults, []);
  } catch (error) {
    const page = browser.contexts()[0]?.pages()[0];
    console.error(faults, "The page shows:\n", await page?.locator("body").innerText());
    throw error;
  } finally {
    await browser.close();
  }
}

/** @type {(browser: Browser, link: string, faults: string[]) => Promise<Page>} */
async function open(browser, link, faults) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  context.setDefaultTimeout(DEADLINE_MS);
  context.on("weberror", (event) => faults.push(String(event.error().stack)));
  context.on("console", (message) => {
    if (/Content Security Policy|Trusted/i.test(message.text())) faults.push(message.text());
  });
  context.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(link).origin) faults.push(request.url());
  });

  const page = await context.newPage();
  page.on("requestfailed", (request) => {
    const reason = request.failure()?.errorText;
    console.error(request.url(), reason);
    // Chromium aborts its requests when another test changes the machine's addresses.
    if (reason === "net::ERR_NETWORK_CHANGED" && request.resourceType() === "script") {
      page.reload().catch(console.error);
    }
  });
  await page.goto(link, { waitUntil: "commit" });
  return page;
}
