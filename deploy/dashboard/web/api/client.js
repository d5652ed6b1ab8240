// Requests to the dashboard's server.

import { Shared } from "../shared.js";

/** A silent network gives no error by itself. Changes get longer, because they may ask a registry. */
const TIMEOUT_MS = { GET: 15_000, POST: 120_000 };

/** The daemon does not allow a request for this user. */
export class Refusal extends Error {}

/** Whether the managers serve the pages. They can then only read, and a cookie takes the place of the token. */
export const isHosted = location.protocol === "https:";

/** Empty while the browser is not signed in. */
export const token = new Shared(isHosted ? "cookie" : (localStorage.getItem("token") ?? ""));

// Another tab has opened a new link.
if (!isHosted) addEventListener("storage", () => token.set(localStorage.getItem("token") ?? ""));

/**
 * Trades the code of a link for the token. After a used link, the browser keeps the token that it has.
 * @param {string} code
 */
export async function signIn(code) {
  const response = await send("POST", "/session", code);
  if (!response.ok) return;

  const { Token } = await response.json();
  localStorage.setItem("token", Token);
  token.set(Token);
}

export async function signOut() {
  await request("POST", "/sign-out");
  location.replace("/sign-in");
}

/** @type {() => Promise<{Name: string}>} */
export const about = () => request("GET", "/about");

/** @param {string} path */
export const get = (path) => request("GET", `/api${path}`);

/**
 * Reads a route for which the daemon has to work, and so waits as long as for a change.
 * @param {string} path
 */
export const getSlow = (path) => request("GET", `/api${path}`, undefined, TIMEOUT_MS.POST);

/** @type {(path: string, body?: object | null) => Promise<any>} */
export const post = (path, body = null) => request("POST", `/api${path}`, JSON.stringify(body));

/** @type {(change: import("./types").Edit) => Promise<{Warnings: string[]}>} */
export const edit = (change) => request("POST", "/edit", JSON.stringify(change));

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @type {(method: "GET" | "POST", url: string, body?: string, timeoutMs?: number) => Promise<any>} */
async function request(method, url, body, timeoutMs) {
  const sent = token.value;
  const response = await send(method, url, sent, body, timeoutMs);
  if (response.status === 401 && isHosted) location.replace("/sign-in");
  else if (response.status === 401 && token.value === sent) token.set("");

  // The proxy before the managers answers in plain text.
  const text = await response.text();
  if (!response.headers.get("content-type")?.includes("json"))
    throw new Error(text.trim() || response.statusText);
  const answer = JSON.parse(text || "null");
  if (response.status === 403) throw new Refusal(answer.message);
  if (!response.ok) throw new Error(answer?.message ?? response.statusText);
  return answer;
}

/** @type {(method: "GET" | "POST", url: string, secret: string, body?: string, timeoutMs?: number) => Promise<Response>} */
async function send(method, url, secret, body, timeoutMs = TIMEOUT_MS[method]) {
  const signal = AbortSignal.timeout(timeoutMs);
  try {
    return await fetch(url, {
      method,
      body,
      signal,
      headers: { authorization: `Bearer ${secret}` },
    });
  } catch (cause) {
    const silent = signal.aborted || isHosted ? "The manager" : "The command “shoal dashboard”";
    throw new Error(`${silent} does not answer`, { cause });
  }
}
