// Requests to the admin port, and the login that they carry. The login lasts as long as the browser tab.

const TIMEOUT_MS = 15000;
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

async function request(path, options) {
  let response, body;
  try {
    response = await fetch(path, { ...options, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    body = await response.json();
  } catch {
    throw new ApiError(0, "the node that serves this page does not answer");
  }
  if (!response.ok) throw new ApiError(response.status, body.error);
  return body;
}

export const getCluster = () => request("cluster");

export async function call(route, parameters = {}) {
  const token = login.current()?.token;
  const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
  try {
    return await request(`api/${route}`, { method: "POST", headers, body: JSON.stringify(parameters) });
  } catch (error) {
    if (error.status === 401 && token && token === login.current()?.token) login.set(null);
    throw error;
  }
}
