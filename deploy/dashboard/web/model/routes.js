// Rates the tasks and the certificate of a route.

/** @import { Certificate, Route } from "../api/types" */
/** @import { Tone } from "./health.js" */
import { capitalized, counted } from "./format.js";

const DAY_MS = 86_400_000;

/** @type {(route: Pick<Route, "RunningTasks" | "DesiredTasks">) => {tone: Tone, label: string}} */
export function readiness({ RunningTasks, DesiredTasks }) {
  const label = `${RunningTasks} of ${DesiredTasks} ready`;
  if (RunningTasks === 0) return { tone: DesiredTasks > 0 ? "bad" : "idle", label };
  return { tone: RunningTasks < DesiredTasks ? "warn" : "good", label };
}

/**
 * A failing renewal is only a warning while the old certificate is valid.
 * @type {(certificate: Pick<Certificate, "State" | "IsFailing" | "ExpiresAt">, now: number) => {tone: Tone, label: string}}
 */
export function certificateHealth({ State, IsFailing, ExpiresAt }, now) {
  const label = capitalized(State.replaceAll("-", " "));
  const isValid = ExpiresAt !== null && Date.parse(ExpiresAt) > now;
  if (IsFailing) return { tone: isValid ? "warn" : "bad", label };
  return { tone: State === "pending" ? "busy" : "good", label };
}

/** @type {(time: string, now: number) => string} */
export function expiry(time, now) {
  const days = Math.floor((Date.parse(time) - now) / DAY_MS);
  if (days < 0) return "expired";
  return days === 0 ? "expires within a day" : `expires in ${counted(days, "day")}`;
}
