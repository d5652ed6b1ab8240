// The only script that the managers serve without a session.

const code = /^#code=(\w+)/.exec(location.hash)?.[1];

/** @type {(hasLink: boolean, error?: string) => void} */
function show(hasLink, error = "") {
  document.getElementById("with-link")?.toggleAttribute("hidden", !hasLink);
  document.getElementById("without-link")?.toggleAttribute("hidden", hasLink);
  const text = error.charAt(0).toUpperCase() + error.slice(1);
  document.querySelector("[role=alert]")?.replaceChildren(text);
}

/** Only a click uses the link up. The preview of a chat may run this script, too. */
async function signIn() {
  try {
    const headers = { authorization: `Bearer ${code}` };
    const response = await fetch("/session", { method: "POST", headers });
    if (response.ok) return location.replace("/");
    show(response.status !== 401, (await response.json()).message);
  } catch {
    show(true, "The cluster does not answer");
  }
}

/** After a link on another site, the browser has held its cookie back. It sends it for this page's own requests. */
async function resume() {
  const target = new URL(location.href);
  const isRepeated = target.searchParams.has("resumed");
  // Only the daemon knows at once that a session has ended. Any other answer would lead back here in a loop.
  const response = await fetch("/api/shoal/v1/whoami").catch(() => null);
  if (isRepeated || !response?.ok) return show(false);

  target.pathname = "/";
  target.searchParams.set("resumed", "1");
  location.replace(target);
}

document.querySelector("h1")?.replaceChildren(`Sign in to ${location.hostname}`);
document.querySelector("button")?.addEventListener("click", signIn);
addEventListener("hashchange", () => location.reload());
if (code) show(true);
else await resume();

export {};
