// Asks the broker for the view in the address every two seconds, and the user for the token if the broker wants one.

import { showGroup } from "./groups.js";
import { show, showUnknown } from "./overview.js";
import { addSample } from "./plots.js";
import { showTopic } from "./topics.js";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10000;
/** The filter is sent when typing pauses for this long. */
const TYPING_MS = 200;
// The token is neither in a cookie, which browsers also send to other ports and for other sites, nor in the address.
const TOKEN = "chronik-admin-token";
/** What `#topic=NAME` and `#group=ID` open. */
const DETAILS = { topic: showTopic, group: showGroup };

const [main, login, error, forget, input, filterInput] = ["main", "#login", "#error", "#forget", "#token", "#filter"].map(
  (selector) => document.querySelector(selector),
);

class Unauthenticated extends Error {}
class Refused extends Error {}

let timer;
/** Aborts the requests for a view that has been left. */
let polling = new AbortController();

function currentView() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const kind = Object.keys(DETAILS).find((kind) => parameters.has(kind));
  const page = Math.max(1, Math.trunc(parameters.get("page")) || 1);
  return { kind, name: parameters.get(kind), page, filter: parameters.get("filter") ?? "" };
}

function setError(text) {
  error.textContent = text;
  error.hidden = !text;
}

function askForToken() {
  setError(sessionStorage.getItem(TOKEN) ? "The broker does not accept this token." : "");
  sessionStorage.removeItem(TOKEN);
  showUnknown();
  main.hidden = forget.hidden = true;
  login.hidden = false;
  input.focus();
}

async function get(path, parameters, signal) {
  const token = sessionStorage.getItem(TOKEN);
  const response = await fetch(`v1/${path}?${new URLSearchParams(parameters)}`, {
    headers: token ? { Authorization: `Bearer ${token}` } : {},
    cache: "no-store",
    signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
  });
  if (response.status === 401) throw new Unauthenticated();
  const body = await response.json();
  if (!response.ok) throw new Refused(body.error);
  return body;
}

/** Returns why the topic or group cannot be shown, or nothing. The cluster's status may be fine all the same. */
async function refreshDetails({ kind, name, page }, signal) {
  try {
    DETAILS[kind](await get(kind, { name, page }, signal), page);
    document.getElementById(kind).hidden = main.hidden = false;
    return "";
  } catch (failure) {
    if (!(failure instanceof Refused)) throw failure;
    document.getElementById(kind).hidden = true;
    return `Cannot show this ${kind}: ${failure.message}.`;
  }
}

async function refresh(view, signal) {
  const detailsError = view.kind ? await refreshDetails(view, signal) : "";
  // Each view has the verdict, and the plots continue behind it.
  const status = await get("status", { filter: view.filter }, signal);
  show(status, view.filter);
  addSample(status.reports);

  setError(detailsError);
  main.classList.remove("stale");
  main.hidden = false;
  forget.hidden = !sessionStorage.getItem(TOKEN);
}

async function poll() {
  clearTimeout(timer);
  polling.abort();
  const { signal } = (polling = new AbortController());
  try {
    if (!document.hidden) await refresh(currentView(), signal);
  } catch (failure) {
    if (signal.aborted) return;
    // Without a token, each further request would be a failed authentication.
    if (failure instanceof Unauthenticated) return askForToken();
    setError(`No current status: ${failure instanceof Refused ? failure.message : "the broker does not answer"}.`);
    showUnknown();
    main.classList.add("stale");
  }
  timer = setTimeout(poll, INTERVAL_MS);
}

/** A topic or a group stays hidden until its own figures have arrived. */
function openView() {
  const { kind, name, filter } = currentView();
  for (const view of Object.keys(DETAILS)) document.getElementById(view).hidden = true;
  document.getElementById("overview").hidden = Boolean(kind);
  document.getElementById("opened").hidden = !kind;
  document.getElementById("opened-kind").textContent = kind ?? "";
  document.getElementById("opened-name").textContent = name ?? "";
  document.title = kind ? `${name} · Chronik` : "Chronik";
  filterInput.value = filter;
  if (login.hidden) poll();
}

window.addEventListener("hashchange", openView);

filterInput.addEventListener("input", () => {
  const filter = filterInput.value;
  history.replaceState(null, "", filter ? `#${new URLSearchParams({ filter })}` : location.pathname);
  clearTimeout(timer);
  polling.abort();
  timer = setTimeout(poll, TYPING_MS);
});

login.addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem(TOKEN, input.value.trim());
  input.value = "";
  login.hidden = true;
  poll();
});

forget.addEventListener("click", () => {
  sessionStorage.removeItem(TOKEN);
  location.reload();
});

openView();
