// A viewer sees the cluster of tests/tests/live/dashboard.rs, and the daemon refuses every change.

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

  await visit(page, "audit");
  await see(page.getByRole("alert"), "viewer");

  await visit(page, "services/web/terminal");
  await press(page, "Connect");
  await see(page.getByRole("alert"), "viewer");
});
