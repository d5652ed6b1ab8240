// A viewer sees the cluster of tests/tests/live/dashboard.rs, and the daemon refuses every change.

import assert from "node:assert/strict";
import { card, press, see, visit, withDashboard } from "./browser.js";

await withDashboard(async ({ nextLink, open }) => {
  const page = await open(await nextLink());
  const dialog = page.getByRole("dialog");
  await see(page.getByRole("complementary"), "vera");

  /** @param {string} verb */
  async function isRefused(verb) {
    await press(dialog, verb);
    await see(dialog.getByRole("alert"), "viewer");
    await press(dialog, "Cancel");
  }

  await see(card(page, "Problems"), "stuck");
  assert.equal(await page.getByRole("button", { name: "Mute" }).count(), 0);

  await card(page, "Nodes").getByText("w1").click();
  await press(page, "Drain");
  await isRefused("Drain");

  await visit(page, "nodes");
  await press(page, "Add a node");
  await isRefused("Create token");

  await visit(page, "services/web");
  await press(page, "Scale");
  await page.getByLabel("Replicas").fill("9");
  await isRefused("Scale");

  await press(page, "Roll back");
  await dialog.getByRole("combobox").waitFor();
  await isRefused("Roll back");

  await press(page, "Restart");
  await isRefused("Restart");

  await visit(page, "services/web/history");
  await see(card(page, "Revisions"), /^Hidden$/);
  assert.doesNotMatch(await card(page, "Revisions").innerText(), /unix:0|claimed/);

  await visit(page, "services/report");
  await press(page, "Run now");
  await isRefused("Run");

  await visit(page, "volumes/rows");
  await see(page, "A viewer may not list backups");
  await press(page, "Move");
  await isRefused("Move");
  await press(page, "Back up now");
  await isRefused("Back up");

  for (const name of ["Doctor", "Audit"]) {
    await page.getByRole("link", { name }).click();
    await page.getByRole("heading", { name }).waitFor();
    await see(page.getByRole("alert"), "viewer");
  }

  await visit(page, "services/web/terminal");
  await press(page, "Connect");
  await see(page.getByRole("alert"), "viewer");
});
