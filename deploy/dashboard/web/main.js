// The entry of the pages: signs in, and shows the page that the address names.
//
// `api` talks to the server, `model` only computes, `parts` has the views that pages share, and
// `pages` has a file for each page.

import { render } from "preact";
import { signIn, token } from "./api/client.js";
import { refresh } from "./api/events.js";
import { Frame } from "./frame.js";
import { href } from "./parts/basics.js";
import { h, html } from "./parts/html.js";
import { Shared } from "./shared.js";

const address = new Shared("");

function App() {
  const hash = address.use();
  const key = token.use();
  if (key) return h(Frame, { key, path: segments(hash) });

  return html`<main class="signed-out">
    <img src="/logo.svg" alt="" width="48" height="48" />
    <h1>Open a new link</h1>
    <p class="muted">
      Each link works once. For another one, press Enter in the terminal that runs
    </p>
    <pre>shoal dashboard</pre>
  </main>`;
}

/** @param {string} hash */
function segments(hash) {
  const parts = hash.split("/").slice(1).filter(Boolean);
  try {
    return parts.map(decodeURIComponent);
  } catch {
    // An address with a broken escape names nothing, and the page will say so.
    return parts;
  }
}

async function navigate() {
  const code = /^#code=(\w+)/.exec(location.hash)?.[1];
  if (code) {
    history.replaceState(null, "", "#/");
    await signIn(code);
  }
  address.set(location.hash);
}

/** @param {KeyboardEvent} event */
function focusFilter(event) {
  const filter = document.querySelector("input[type=search]");
  const isTyping = document.activeElement?.matches("input, textarea, select");
  if (event.key === "/" && !isTyping && filter instanceof HTMLElement) {
    event.preventDefault();
    filter.focus();
  }
}

addEventListener("hashchange", navigate);
addEventListener("keydown", focusFilter);
document.addEventListener("visibilitychange", refresh);

// A notification links to its problem.
const problem = new URLSearchParams(location.search).get("problem");
if (location.search)
  history.replaceState(null, "", `/${problem ? href("overview", problem) : location.hash}`);

await navigate();
render(h(App, null), document.getElementById("app") ?? document.body);
