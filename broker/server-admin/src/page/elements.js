// What all views are built from. Text only ever becomes text nodes, never markup.

export const UNKNOWN = "–";
export const PROBLEMS = {
  offline: ["bad", "offline"],
  unknown: ["bad", "unknown"],
  "under-min-isr": ["bad", "below min.insync.replicas"],
  "under-replicated": ["warn", "under-replicated"],
  "at-risk": ["warn", "would not survive the loss of a broker"],
};

export function element(tag, className, ...children) {
  const result = Object.assign(document.createElement(tag), { className });
  result.append(...children);
  return result;
}

export const span = (className, ...children) => element("span", className, ...children);
export const badge = (level, text) => span(`badge ${level}`, text);
export const name = (text, className = "") => Object.assign(span(`name ${className}`, text), { title: text });
export const sum = (values) => values.reduce((a, b) => a + b, 0);
export const count = (value) => (Number.isFinite(value) ? Math.round(value).toLocaleString("en") : UNKNOWN);
export const list = (ids) => ids.join(", ") || "none";

/** A value in the largest of the units that it reaches. */
function scaled(value, units) {
  if (!Number.isFinite(value)) return UNKNOWN;
  const [size, unit] = units.findLast(([size]) => value >= size) ?? units[0];
  return `${+(value / size).toFixed(value < 10 * size ? 1 : 0)} ${unit}`;
}

export const bytes = (value) => scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"].map((unit, i) => [1024 ** i, unit]));
export const age = (ms) => scaled(ms, [[1e3, "s"], [60e3, "min"], [3600e3, "h"], [86400e3, "d"]]);

export function bar(level, share) {
  const filled = span(level);
  filled.style.width = `${100 * share}%`;
  return span("bar", filled);
}

/** A link to another view of this page, such as `{ topic: "orders" }`. */
export function link(view, text, className = "") {
  return Object.assign(element("a", className, text), { href: `#${new URLSearchParams(view)}` });
}

/** The name of a topic or a group, which opens it. */
export const opener = (kind, text, className = "") => Object.assign(link({ [kind]: text }, text || '""', `name ${className}`), { title: text });

/** Like `replaceChildren`, but keeps what has not changed, so that a refresh loses no click, focus or selection. */
export function update(parent, ...children) {
  const fresh = [...element("div", "", ...children.filter((child) => child !== "")).childNodes];
  if (fresh.length !== parent.childNodes.length) return parent.replaceChildren(...fresh);
  [...parent.childNodes].forEach((old, i) => {
    if (old.isEqualNode(fresh[i])) return;
    if (old.hasChildNodes() && old.cloneNode().isEqualNode(fresh[i].cloneNode())) update(old, ...fresh[i].childNodes);
    else old.replaceWith(fresh[i]);
  });
}

/**
 * Fills a section with a table. A column is a title, a function for its cells, and optionally a class. `total` counts the rows
 * that are not shown, too. `before` and `after` are elements around the table.
 */
export function fill(id, rows, columns, { total = rows.length, empty, before = [], after = [] } = {}) {
  const heading = ([title, , className = ""]) => element("th", className, title);
  const cell = (item, [title, content, className = ""]) => {
    const result = element("td", className, content(item));
    // A narrow screen shows the title in each cell.
    result.dataset.title = title;
    return result;
  };
  const head = element("thead", "", element("tr", "", ...columns.map(heading)));
  const body = element("tbody", "", ...rows.map((item) => element("tr", "", ...columns.map((column) => cell(item, column)))));
  const note = total > rows.length ? `${count(total - rows.length)} more are not shown.` : rows.length ? "" : empty;
  const table = rows.length ? element("table", "", head, body) : "";

  const section = document.getElementById(id);
  section.hidden = !rows.length && !note && !after.length;
  update(section.lastChild, ...before, table, note ? element("p", "muted", note) : "", ...after);
}

/** Shows figures in a row of tiles. Each is a title, a value, and optionally a class. */
export function fillTiles(id, tiles) {
  const tile = ([title, value, level]) => element("div", "", element("dt", "", title), element("dd", level || "", value));
  update(document.getElementById(id), ...tiles.map(tile));
}

/** The brokers send this many partitions at a time. */
const PAGE_ROWS = 100;

/** Links to the pages before and after this one, which counts from 1. */
export function pager(view, page, total) {
  const pages = Math.max(1, Math.ceil(total / PAGE_ROWS));
  if (pages === 1 && page === 1) return [];
  const to = (other, text) => (other >= 1 && other <= pages && other !== page ? link({ ...view, page: other }, text) : span("muted", text));
  const position = span("", `Page ${count(page)} of ${count(pages)}`);
  return [element("p", "pager", to(1, "First"), to(page - 1, "Previous"), position, to(page + 1, "Next"), to(pages, "Last"))];
}
