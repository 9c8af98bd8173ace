// The live plots. Brokers report histograms since their start; a point is a percentile of what all of them have added since
// the last report.

const WINDOW_MS = [30_000, 300_000];
const [WIDTH, HEIGHT, LEFT, TOP, BOTTOM] = [400, 150, 52, 8, 20];
const COLORS = 6;

const plain = (value) => `${+value.toPrecision(3)}`;
const time = (seconds) => (seconds >= 1 ? `${plain(seconds)} s` : `${plain(seconds * 1000)} ms`);
const PLOTS = [
  { key: "groupRecords", percentile: 0.5, format: plain, round: Math.ceil },
  { key: "flushSeconds", percentile: 0.99, format: time, round: (value) => value },
  { key: "produceSeconds", percentile: 0.99, format: time, round: (value) => value },
];

const colors = new Map();
let samples = [];
let lastReports = [];

/** Gives an element the colour of a profile. */
function colored(element, profile) {
  if (!colors.has(profile)) colors.set(profile, colors.size % COLORS);
  element.style.setProperty("--color", `var(--profile-${colors.get(profile)})`);
  return element;
}

/** The name of a profile, with its colour in the plots. */
export function profileLabel(name) {
  return colored(Object.assign(document.createElement("span"), { className: "profile", textContent: name }), name);
}

/** The values that were counted between two reports. None if the broker has restarted. */
function added(before, after) {
  const counts = new Map(before.map((bucket) => [bucket.from, bucket.count]));
  const buckets = after.map((bucket) => ({ ...bucket, count: bucket.count - (counts.get(bucket.from) ?? 0) }));
  return buckets.some((bucket) => bucket.count < 0) ? [] : buckets.filter((bucket) => bucket.count > 0);
}

/** Interpolates within a bucket, as Prometheus does. Undefined without values. */
function percentileOf(buckets, percentile) {
  const merged = new Map();
  for (const bucket of buckets) {
    merged.set(bucket.from, { ...bucket, count: bucket.count + (merged.get(bucket.from)?.count ?? 0) });
  }
  let rank = percentile * buckets.reduce((sum, bucket) => sum + bucket.count, 0);
  for (const { from, to, count } of [...merged.values()].sort((a, b) => a.from - b.from)) {
    if (rank <= count) return from + ((to - from) * rank) / count;
    rank -= count;
  }
}

/** Adds a point to each plot, for each profile that has been written with since the last call. */
export function addSample(reports) {
  const changes = new Map();
  for (const { brokerId, profiles } of reports) {
    const last = lastReports.find((report) => report.brokerId === brokerId);
    for (const after of last ? profiles : []) {
      const before = last.profiles.find((profile) => profile.name === after.name);
      changes.set(after.name, [...(changes.get(after.name) ?? []), { before, after }]);
    }
  }
  const values = new Map();
  for (const [name, pairs] of changes) {
    const point = ({ key, percentile, round }) =>
      round(percentileOf(pairs.flatMap(({ before, after }) => added(before?.[key] ?? [], after[key])), percentile));
    values.set(name, PLOTS.map(point));
  }
  const now = performance.now();
  lastReports = reports;
  samples = [...samples.filter((sample) => now - sample.at <= WINDOW_MS[1]), { at: now, values }];
  const used = samples.flatMap((sample) => [...sample.values].filter(([, points]) => points.some(Number.isFinite)));
  const names = [...new Set(used.map(([name]) => name))].sort();
  document.querySelector("#legend").replaceChildren(...names.map(profileLabel));
  PLOTS.forEach((plot, index) => draw(plot, index, names, now));
}

function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** The next round number, for the end of an axis. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 8, 10].find((factor) => factor * power >= value * 0.999);
}

function draw({ key, format }, index, names, now) {
  const lines = names.map((name) => samples.map(({ at, values }) => [at, values.get(name)?.[index]]));
  const greatest = Math.max(0, ...lines.flat().map(([, value]) => value).filter(Number.isFinite));
  const top = roundUp(greatest || 1);
  const span = Math.max(WINDOW_MS[0], now - (samples[1] ?? samples[0]).at);
  const x = (at) => WIDTH - 2 - ((now - at) / span) * (WIDTH - 2 - LEFT);
  const y = (value) => HEIGHT - BOTTOM - (value / top) * (HEIGHT - BOTTOM - TOP);
  const label = (x, y, anchor, text) => svg("text", { x, y, "text-anchor": anchor }, text);
  const grid = [0, top / 2, top].flatMap((value) => [
    svg("line", { x1: LEFT, x2: WIDTH, y1: y(value), y2: y(value) }),
    label(LEFT - 6, y(value) + 4, "end", greatest ? format(value) : ""),
  ]);
  const paths = lines.map((points, line) => {
    // A pause is a gap, and a single point a dot.
    const step = ([at, value], i) => `${Number.isFinite(points[i - 1]?.[1]) ? "L" : "M"}${x(at)} ${y(value)}h0`;
    const d = points.map((point, i) => (Number.isFinite(point[1]) ? step(point, i) : "")).join("");
    return colored(svg("path", { d }, svg("title", {}, names[line])), names[line]);
  });
  const plot = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img" },
    ...grid,
    label(LEFT, HEIGHT - 4, "start", `${Math.round(span / 1000)} s ago`),
    label(WIDTH, HEIGHT - 4, "end", "now"),
    label((LEFT + WIDTH) / 2, y(top / 4), "middle", greatest ? "" : "No records since this page was opened"),
    ...paths,
  );
  const figure = document.getElementById(key);
  figure.replaceChildren(figure.firstChild, plot);
}
