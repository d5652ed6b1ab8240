import assert from "node:assert/strict";
import { test } from "node:test";
import { certificateHealth, expiry, readiness } from "../web/model/routes.js";

const END = "2030-01-10T00:00:00Z";
const BEFORE = Date.parse("2030-01-07T12:00:00Z");
const AFTER = Date.parse("2030-01-10T00:00:01Z");

test("a failing certificate is bad only once clients are refused", () => {
  const failing = { State: "failing", IsFailing: true, ExpiresAt: END };
  assert.equal(certificateHealth(failing, BEFORE).tone, "warn");
  assert.equal(certificateHealth(failing, AFTER).tone, "bad");
  assert.equal(certificateHealth({ ...failing, ExpiresAt: null }, BEFORE).tone, "bad");
});

test("the expiry counts whole days", () => {
  assert.equal(expiry(END, BEFORE), "expires in 2 days");
  assert.equal(expiry(END, AFTER), "expired");
});

test("a service that is scaled to zero is no fault", () => {
  const tones = [0, 1].map((DesiredTasks) => readiness({ RunningTasks: 0, DesiredTasks }).tone);
  assert.deepEqual(tones, ["idle", "bad"]);
});
