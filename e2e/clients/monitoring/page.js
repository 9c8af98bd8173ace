// Tests the status page in headless Chromium. `cargo xtask page` starts the brokers, and then this.

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { Kafka, Partitioners, logLevel } = require("kafkajs");
const { chromium } = require("playwright-core");

const [scenario, bootstrap, browserProgram, program, dataDir, screenshot] = process.argv.slice(2);
const env = { ...process.env, CHRONIK_BOOTSTRAP: bootstrap };
const connection = { brokers: bootstrap.split(","), logLevel: logLevel.NOTHING };
const kafka = new Kafka(connection);
// `chronik dev-cluster` has its admin servers 200 ports above.
const addresses = connection.brokers.map((broker) => `http://127.0.0.1:${Number(broker.split(":")[1]) + 200}/`);
const [address] = addresses;
const MARKUP = `<img src=x onerror="document.title='run'">`;

const chronik = (line, ...more) => execFileSync(program, [...line.split(" "), ...more], { env, stdio: "pipe" });
const kill = (broker, signal = "SIGKILL") => process.kill(Number(fs.readFileSync(path.join(dataDir, `broker-${broker}/pid`))), signal);

/** Waits until an element has this text. */
async function shows(page, selector, text) {
  await page.locator(selector, { hasText: text }).first().waitFor();
  console.log(`${scenario}: ${selector} shows ${text}`);
}

function load(topic, options) {
  const line = `bench --quiet --topic ${topic} ${options} --producers 12 --in-flight 4 --acks all --warmup 0 --duration 120`;
  const child = spawn(program, line.split(" "), { env, stdio: "ignore" });
  process.on("exit", () => child.kill("SIGKILL"));
  return child;
}

async function consume(groupId, topic) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 500, minBytes: 1 << 20 });
  await consumer.subscribe({ topic });
  await consumer.run({ eachBatch: async () => {} });
  return consumer;
}

/** Clicks a link, and waits for the view that it opens. */
async function open(page, section, name) {
  await page.locator(section).getByRole("link", { name, exact: true }).first().click();
  await shows(page, "#opened-name", name);
}

const saveAs = (page, view) => page.screenshot({ path: screenshot.replace(/\.png$/, `-${view}.png`), fullPage: true });

/** Of two members, one has stopped reading a partition. Two clicks lead from the topic to both. */
async function lag(page) {
  chronik("topics create orders --partitions 4 --config chronik.wal.profile=low --config retention.ms=86400000");
  chronik("topics create other --partitions 1");
  chronik("groups reset-offsets billing --topic orders --to-earliest");
  const owners = new Map();
  const join = async (clientId) => {
    const consumer = new Kafka({ ...connection, clientId }).consumer({ groupId: "billing", maxWaitTimeInMs: 200, heartbeatInterval: 500 });
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => payload.memberAssignment.orders?.forEach((p) => owners.set(p, clientId)));
    await consumer.subscribe({ topic: "orders" });
    await consumer.run({ eachBatch: async () => {} });
    consumer.pause([{ topic: "orders", partitions: [2] }]);
    return consumer;
  };
  const consumers = await Promise.all([join("worker-a"), join(MARKUP)]);
  for (const partition of [0, 1, 2, 3]) {
    execFileSync(program, ["produce", "orders", "--partition", `${partition}`], { env, input: "contents\n".repeat(700), stdio: "pipe" });
  }

  await page.goto(address);
  await shows(page, "#groups tr", /^billingStableorders2700/);
  for (const section of ["#topics", "#groups"]) {
    assert.ok((await page.locator(section).boundingBox()).y < page.viewportSize().height / 2, `${section} is on the first screen`);
  }
  await open(page, "#topics", "orders");
  await shows(page, "#topic-partitions tr", /^2in sync\d\d, \d, \d\d, \d, \d0700/);
  await shows(page, "#topic-settings tr", /^retention.ms86400000topic$/);
  await shows(page, "#topic-profile tr", /^ackdurable$/);
  await saveAs(page, "topic");

  await open(page, "#topic-groups", "billing");
  await shows(page, "#group-partitions tbody tr:first-child", /^orders2700/);
  await shows(page, "#group-partitions tbody tr:first-child td:nth-child(9)", owners.get(2));
  await shows(page, "#group-members tbody tr:first-child", owners.get(2));
  await shows(page, "#group-members", MARKUP);
  await shows(page, "#group-rebalance", / ago: .*member/);
  await saveAs(page, "group");
  assert.equal(await page.locator("main img").count(), 0);
  assert.doesNotMatch(await page.content(), /contents/);

  // Each broker shows the group at the same address.
  assert.equal(page.url(), `${address}#group=billing`);
  for (const other of addresses) {
    await page.goto(`${other}#group=billing`);
    await shows(page, "#group-partitions tbody tr:first-child", /^orders2700/);
  }
  await page.goto(`${address}#group=missing`);
  await shows(page, "#error", 'there is no group "missing"');
  await shows(page, "#verdict", "All in sync");
  assert.ok(await page.locator("#group").isHidden());
  await Promise.all(consumers.map((consumer) => consumer.disconnect()));

  for (const id of ["..", "a/b?c#d&page=2 %41+", MARKUP]) {
    chronik("groups reset-offsets --topic other --to-earliest", id);
    await page.goto(address);
    await open(page, "#groups", id);
    await shows(page, "#group-partitions tr", /^other0/);
  }

  await page.goto(address);
  await page.locator("#filter").fill("BILL");
  await shows(page, "#topics", "No topic matches");
  await page.reload();
  await shows(page, "#groups tbody", /^billingEmptyorders[^a-z]*(s|min)0$/);
}

/** Browser and brokers handle one page of partitions at a time, also of a group that is too large for the metrics. */
async function large(page) {
  chronik("topics create wide --partitions 10000 --replication-factor 1");
  chronik("cluster health --wait");
  chronik("groups reset-offsets reader --topic wide --to-earliest");
  execFileSync(program, ["produce", "wide", "--partition", "7777"], { env, input: "one\n", stdio: "pipe" });
  const timed = async (what, steps) => {
    const began = performance.now();
    await steps();
    console.log(`${scenario}: ${what} took ${Math.round(performance.now() - began)} ms`);
  };

  await timed("the first screen", () => page.goto(address).then(() => shows(page, "#groups", "reader")));
  await timed("the topic", () => open(page, "#topics", "wide").then(() => shows(page, "#topic .pager", "Page 1 of 100")));
  await page.getByRole("link", { name: "Last" }).click();
  await shows(page, "#topic-partitions tbody tr:last-child", /^9999/);
  await timed("the group", () => open(page, "#topic-groups", "reader").then(() => shows(page, "#group .pager", "Page 1 of 100")));
  await shows(page, "#group-partitions tbody tr:first-child", /^wide77771/);
  assert.ok((await page.locator("tr").count()) < 1000);
}

async function contents(page) {
  await page.goto(address);
  await shows(page, "#topics", "No topics yet");
  const isUnoptimised = program.endsWith("/debug/chronik");
  if (isUnoptimised) {
    await shows(page, "#unoptimised", /^Brokers 1, 2, 3 are unoptimised builds.* cargo run --release -p chronik-broker\.$/);
  } else {
    assert.ok(await page.locator("#unoptimised").isHidden());
  }

  chronik("topics create orders --partitions 6 --config chronik.wal.profile=high");
  chronik("topics create payments --partitions 3 --config chronik.wal.profile=low");
  chronik("topics create clicks --partitions 12 --config chronik.wal.profile=ultra");
  chronik("topics create invoices --partitions 1");
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  const record = { value: "contents ".repeat(100), timestamp: `${Date.now() - 12 * 60_000}` };
  const fillWith = async (topic) => {
    for (let i = 0; i < 24; i++) await producer.send({ topic, messages: Array(500).fill(record) });
  };
  await fillWith("invoices");
  chronik("groups reset-offsets accounting --topic invoices --to-offset 3500");
  const consumers = await Promise.all([consume("shipping", "orders"), consume("fraud-check", "payments")]);
  // A backfill shows the profiles apart, but would leave an unoptimised broker no time for the page.
  // The loads must leave two CPUs idle time. Otherwise all profiles wait for a CPU alike, and the plot shows only that.
  const clicks = isUnoptimised ? "--rate 3000" : "--rate 10000 --record-bytes 1024 --records-per-batch 256";
  const loads = [load("orders", "--rate 500"), load("payments", "--rate 100"), load("clicks", clicks)];

  await page.reload();
  await shows(page, "#verdict", "All in sync");
  await shows(page, "#brokers tr", "controller");
  await shows(page, "#topics tr", /^paymentslow33/);
  await shows(page, "#groups tr", /^accountingEmptyinvoices08,5001\d min0$/);
  await shows(page, "#groups tr", /^shippingStableorders1/);
  // Three lines of fifteen points in each plot.
  await page.waitForFunction(() => {
    const isLong = (line) => line.getAttribute("d").split("L").length > 15;
    return [...document.querySelectorAll("figure")].every((plot) => [...plot.querySelectorAll("path")].filter(isLong).length >= 3);
  });
  assert.ok(await page.locator("#causes").isHidden());
  const plots = await page.locator("#plots").boundingBox();
  const clip = { x: 0, y: 0, width: page.viewportSize().width, height: plots.y + plots.height + 12 };
  await page.screenshot({ path: screenshot, fullPage: true, clip });
  loads.forEach((child) => child.kill("SIGKILL"));

  const admin = kafka.admin();
  await admin.createTopics({ topics: [{ topic: "receipts", replicaAssignment: [{ partition: 0, replicas: [1, 2] }] }] });
  chronik("configs alter --topic receipts --config min.insync.replicas=2");
  await fillWith("receipts");
  const move = { topic: "receipts", partitionAssignment: [{ partition: 0, replicas: [1, 3] }] };
  await admin.alterPartitionReassignments({ topics: [move] });
  await shows(page, "#attention tr", /^receipts-0would not survive/);
  await shows(page, "#causes tr", /^Too few replicas are configured1 would not survive.*receipts$/);
  await shows(page, "#moves tr", /^receipts-01, 21, 33$/);
  await Promise.all([admin, producer, ...consumers].map((client) => client.disconnect()));

  chronik("groups reset-offsets --topic orders --to-earliest", MARKUP);
  await shows(page, "#groups", MARKUP);
  assert.equal(await page.locator("main img").count(), 0);
  assert.equal(await page.title(), "Chronik");
  assert.doesNotMatch(await page.content(), /contents contents/);

  kill(3);
  await shows(page, "#brokers tr", /^3fenced/);
  await shows(page, "#attention tr", "under-replicated");
  await shows(page, "#causes tr", /^Broker 3 has stopped, or cannot be reached\d+ under-replicated(clicks|invoices|orders|payments)/);
  const causes = await page.locator("#causes").boundingBox();
  assert.ok(causes.y < page.viewportSize().height / 2, "the problems are on the first screen");
  await saveAs(page, "degraded");
  await shows(page, "#source", "no report from broker 3");
  await shows(page, "#balance", "Broker 3 has stopped");
  await shows(page, "#verdict", "Degraded");
  kill(1);
  await shows(page, "#error", "the broker does not answer");
  assert.equal(await page.locator("#verdict").textContent(), "");
}

/** Waits until the tiles, or the cells of a row, have these titles and texts. */
async function showsAll(page, selector, expected) {
  const read = (root) => {
    const tiles = [...root.querySelectorAll("dt")].map((title) => [title.textContent, title.nextSibling.textContent]);
    const cells = [...root.querySelectorAll("td")].map((cell) => [cell.dataset.title, cell.textContent]);
    return Object.fromEntries([...tiles, ...cells]);
  };
  const deadline = Date.now() + 90_000;
  for (;;) {
    const shown = await page.locator(selector).first().evaluate(read);
    const matches = ([title, text]) => (text instanceof RegExp ? text.test(shown[title]) : text === shown[title]);
    if (Object.entries(expected).every(matches)) return console.log(`${scenario}: ${selector} shows ${JSON.stringify(shown)}`);
    assert.ok(Date.now() < deadline, `${selector} shows ${JSON.stringify(shown)}`);
    await page.waitForTimeout(200);
  }
}

/** No cell is cut off or squeezed. */
async function fitsPhone(page, view) {
  await saveAs(page, view);
  const isMisshapen = (cell) => {
    const [own, around] = [cell, cell.closest("section")].map((part) => part.getBoundingClientRect());
    return own.right > around.right || (cell.textContent.length > 20 && own.width > 0 && own.width < 120);
  };
  const cells = await page.locator("td:visible").all();
  for (const cell of cells) assert.ok(!(await cell.evaluate(isMisshapen)), `${await cell.textContent()} does not fit`);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
}

/** On a phone, with more topics than the page lists, until two of three brokers die at once. */
async function outage(page) {
  await page.setViewportSize({ width: 390, height: 844 });
  const admin = kafka.admin();
  const onBroker = (topic, broker) => ({ topic, replicaAssignment: [{ partition: 0, replicas: [broker] }] });
  await admin.createTopics({ topics: [onBroker("elsewhere", 2), onBroker("zebra", 1)], waitForLeaders: false });
  await admin.disconnect();
  chronik("groups reset-offsets reader --topic zebra --to-earliest");
  execFileSync(program, ["produce", "zebra"], { env, input: "x\n".repeat(50_000), stdio: "pipe" });
  await page.goto(address);
  await showsAll(page, "#groups tbody tr", { Group: "reader", Lag: "50,000" });
  await fitsPhone(page, "phone");

  const topics = Array.from({ length: 1000 }, (_, number) => onBroker(`t${number}`, 1));
  await admin.createTopics({ topics, waitForLeaders: false, timeout: 60_000 });
  await admin.disconnect();
  const writing = load("zebra", "--rate 200");
  await shows(page, "#topics", "more are not shown");
  await showsAll(page, "#tiles", { "Brokers running": "3 of 3", Offline: "0", "Records in/s": /^[1-9]/ });
  writing.kill("SIGKILL");

  [2, 3].forEach((broker) => kill(broker, "SIGSTOP"));
  [2, 3].forEach((broker) => kill(broker));
  await page.locator("#filter").fill("elsewhere");
  await shows(page, "#verdict", "No controller");
  await showsAll(page, "#tiles", {
    "Brokers running": "1 of 3",
    Controller: "none",
    "Under-replicated": "unknown",
    Offline: "unknown",
    "Records in/s, filtered": "–",
    "Records out/s, filtered": "–",
  });
  await showsAll(page, "#brokers tbody tr:nth-child(1)", { State: "running", Quorum: "voter" });
  await showsAll(page, "#brokers tbody tr:nth-child(2)", { State: "silent", Quorum: "voter", Version: "–", Disk: "–" });
  await showsAll(page, "#topics tbody tr", { Topic: "elsewhere", "On disks": "–", "In/s": "–", "Out/s": "–" });
  await shows(page, "#groups", "The groups of broker 2, 3 are unknown");
  await shows(page, "#causes tr", /^Broker 2 does not answer\d+ unknown/);
  await fitsPhone(page, "outage");

  await open(page, "#topics", "elsewhere");
  await showsAll(page, "#topic-partitions tbody tr", { State: "unknown", Start: "–", End: "–" });
  await showsAll(page, "#topic-tiles", { Groups: "–" });
}

async function token(page) {
  const enter = async (text) => {
    await page.locator("#token").fill(text);
    await page.keyboard.press("Enter");
  };
  await page.goto(address);
  await enter("wrong");
  await shows(page, "#error", "does not accept this token");
  assert.ok(await page.locator("main").isHidden());
  await enter("secret");
  await shows(page, "#brokers tr", "controller");
  await page.reload();
  await shows(page, "#brokers tr", "controller");
  assert.deepEqual([page.url(), await page.context().cookies()], [address, []]);
  await page.locator("#forget").click();
  await shows(page, "#login", "Admin token");
}

async function main() {
  const places = [browserProgram, ...process.env.PATH.split(":").map((dir) => path.join(dir, browserProgram))];
  const executablePath = places.find((place) => fs.existsSync(place));
  assert.ok(executablePath, `there is no ${browserProgram}: install it, or name a browser with --chromium`);
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
  const browser = await chromium.launch({ executablePath, args });
  const page = await browser.newPage({ viewport: { width: 1360, height: 800 } });
  page.setDefaultTimeout(90_000);
  const wrong = [];
  page.on("pageerror", (error) => wrong.push(error.message));
  page.on("console", (message) => /Content.Security.Policy|Trusted/i.test(message.text()) && wrong.push(message.text()));
  page.on("request", (request) => (request.method() === "GET" && addresses.some((own) => request.url().startsWith(own))) || wrong.push(request.url()));
  try {
    await { contents, lag, large, outage, token }[scenario](page);
    assert.deepEqual(wrong, []);
  } catch (error) {
    console.error(wrong, await page.locator("body").innerText());
    throw error;
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
