// Opens the dashboard in new browser sessions. For each, it prints the seconds from the start of the
// navigation until the overview is drawn, the bytes loaded by then, and the number of tasks shown.

import { withDashboard } from "./browser.js";

const ROUNDS = 7;

await withDashboard(async ({ nextLink, open }) => {
  for (let round = 0; round < ROUNDS; round++) {
    const page = await open(await nextLink());
    console.log(JSON.stringify(await page.evaluate(untilDrawn)));
    await page.context().close();
  }
});

/** Runs in the page. */
async function untilDrawn() {
  const figure = () => document.querySelector('[aria-label="Tasks running"] strong');
  const nextFrame = () => new Promise(requestAnimationFrame);

  do await nextFrame();
  while (!figure() && performance.now() < 60_000);
  // A frame is painted after its callbacks.
  await nextFrame();

  const loads = /** @type {PerformanceResourceTiming[]} */ (
    performance.getEntriesByType("resource")
  );
  return {
    seconds: performance.now() / 1000,
    bytes: loads.reduce((total, load) => total + load.transferSize, 0),
    tasks: Number(figure()?.textContent?.replaceAll(",", "")),
  };
}
