// Asks the broker for the status every two seconds, and the user for the token if the broker wants one.

import { addSample } from "./plots.js";
import { show, showUnknown } from "./view.js";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10000;
// The token is neither in a cookie, which browsers also send to other ports and for other sites, nor in the address.
const TOKEN = "chronik-admin-token";

const [main, login, error, forget, input] = ["main", "#login", "#error", "#forget", "#token"].map((selector) =>
  document.querySelector(selector),
);

function setError(text) {
  error.textContent = text;
  error.hidden = !text;
}

function askForToken() {
  sessionStorage.removeItem(TOKEN);
  showUnknown();
  main.hidden = forget.hidden = true;
  login.hidden = false;
  input.focus();
}

async function refresh() {
  const token = sessionStorage.getItem(TOKEN);
  const response = await fetch("v1/status", {
    headers: token ? { Authorization: `Bearer ${token}` } : {},
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const body = await response.json();
  if (response.status === 401) {
    setError(token ? "The broker does not accept this token." : "");
    return askForToken();
  }
  if (!response.ok) throw new Error(body.error);
  show(body);
  addSample(body.reports);
  setError("");
  main.classList.remove("stale");
  main.hidden = false;
  forget.hidden = !token;
}

async function poll() {
  try {
    if (!document.hidden) await refresh();
  } catch (failure) {
    setError(`No current status: ${failure.name === "Error" ? failure.message : "the broker does not answer"}.`);
    showUnknown();
    main.classList.add("stale");
  }
  // Without a token, each further request would be a failed authentication.
  if (login.hidden) setTimeout(poll, INTERVAL_MS);
}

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

poll();
