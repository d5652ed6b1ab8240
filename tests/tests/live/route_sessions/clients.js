// Keeps 30 sessions while their service is scaled. Arguments: ADDRESS,ADDRESS PROGRAM SOCKET
const assert = require("assert");
const execFile = require("util").promisify(require("child_process").execFile);
const { Agent } = require("http");
const { setTimeout: sleep } = require("timers/promises");
const { io } = require("socket.io-client");

const [nodes, program, daemon] = process.argv.slice(2);
const scale = (count) => execFile(program, ["-H", daemon, "service", "scale", `web=${count}`]);

// Each request goes to the next node, as behind a balancer.
let turn = 0;
function lookup(_host, options, done) {
  const addresses = nodes.split(",");
  const address = addresses[turn++ % addresses.length];
  setImmediate(() => (options.all ? done(null, [{ address, family: 4 }]) : done(null, address, 4)));
}

// Half of the sessions never leave long polling, so each of their messages needs the cookie.
function open() {
  const options = { agent: new Agent({ lookup }), forceNew: true, withCredentials: true };
  return Array.from({ length: 30 }, (_, n) => io("http://chat.test", { ...options, upgrade: n % 2 == 0 }));
}

function ask(sockets) {
  const one = async (socket) => {
    const task = await socket.timeout(10000).emitWithAck("who");
    return { task, id: socket.id };
  };
  return Promise.all(sockets.map(one));
}

const tasksOf = (sessions) => new Set(sessions.map((session) => session.task));

async function main() {
  const sockets = open();
  const first = await ask(sockets);
  assert(tasksOf(first).size > 1, "all sessions have one task");

  let isScaled = false;
  const scaling = scale(6).finally(() => (isScaled = true));
  do {
    await sleep(200);
    assert.deepStrictEqual(await ask(sockets), first);
  } while (!isScaled);
  await scaling;

  const newcomers = open();
  const later = await ask(newcomers);
  assert(later.some(({ task }) => !tasksOf(first).has(task)), "the new tasks get no session");
  assert.deepStrictEqual(await ask(sockets), first);
  newcomers.forEach((socket) => socket.close());

  // Only the sessions of the tasks that leave begin anew.
  await scale(2);
  const deadline = Date.now() + 90000;
  let last = null;
  while (!last || tasksOf(last).size > 2 || tasksOf([...last, ...(await fresh())]).size > 2) {
    assert(Date.now() < deadline, "the sessions have not moved to the remaining tasks");
    await sleep(500);
    last = await ask(sockets).catch(() => null);
  }
  first.forEach((session, n) => {
    if (tasksOf(last).has(session.task)) assert.deepStrictEqual(last[n], session);
  });
}

async function fresh() {
  const sockets = open();
  return ask(sockets).finally(() => sockets.forEach((socket) => socket.close()));
}

main().then(() => process.exit(0));
