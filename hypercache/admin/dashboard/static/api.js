// Requests to the admin port, and the login that they carry. The login lasts as long as the browser tab.

const TIMEOUT_MS = 15000;
// The report waits up to 2 s for the other members. A probe waits for nothing.
const REPORT_TIMEOUT_MS = 5000;
const PROBE_TIMEOUT_MS = 1500;
const STORAGE_KEY = "hypercache.login";

export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export const login = {
  current: () => JSON.parse(sessionStorage.getItem(STORAGE_KEY)),
  set(value) {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(value));
    dispatchEvent(new Event("loginchange"));
  },
};

async function request(path, timeoutMs, options = {}) {
  const token = login.current()?.token;
  // With the first header, the node does not make the browser ask for a password.
  const headers = { "x-requested-with": "dashboard", ...options.headers, ...(token && { authorization: `Bearer ${token}` }) };
  let response, body;
  try {
    response = await fetch(path, { ...options, headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
    body = await response.json();
  } catch {
    throw new ApiError(0, "the node that serves this page does not answer");
  }
  if (response.status === 401 && token && token === login.current()?.token) login.set(null);
  if (!response.ok) throw new ApiError(response.status, body.error ?? `the reply has the status ${response.status}`);
  return body;
}

export const getCluster = () => request("cluster", REPORT_TIMEOUT_MS);

export const probe = () => request("health/live", PROBE_TIMEOUT_MS);

export const call = (route, parameters = {}) =>
  request(`api/${route}`, TIMEOUT_MS, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(parameters) });
