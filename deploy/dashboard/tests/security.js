// The vulnerability of tests/tests/live/software.rs appears, and its summary stays text.

import { card, see, withDashboard } from "./browser.js";

await withDashboard(async ({ nextLink, open }) => {
  const page = await open(await nextLink());
  await page.getByRole("link", { name: "Security" }).click();

  await see(card(page, "Running services"), "1 critical");
  await see(card(page, "Vulnerabilities"), "<b>Overflow</b>");
  await see(card(page, "Advisories"), "PyPI");
});
