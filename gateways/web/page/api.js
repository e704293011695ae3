/* Client for the API of the node that served this page. Every request carries the page's CSRF
   token. If the node rejects the token, for example after a key rotation, it is fetched again. */

let token = document.querySelector('meta[name="kvorum-token"]').content;

const RETRY_MS = 1000;

/** GET a JSON resource. Throws an Error with the server's message if the request fails. */
export const getJson = (path, parameters = {}) =>
  request("GET", `${path}?${new URLSearchParams(parameters)}`);

/** Kill, pause, partition, start, resume or heal a node. Returns the server's message. */
export const postAction = async (node, action) =>
  (await request("POST", `nodes/${encodeURIComponent(node)}/${action}`)).text;

/** Call `onMessage` for each server-sent event until the stream is closed. Reconnects on errors. */
export function subscribe(path, parameters, onMessage) {
  let source = null;
  let retry = 0;
  const connect = () => {
    source = new EventSource(`api/${path}?${new URLSearchParams({ ...parameters, token })}`);
    source.onmessage = (event) => onMessage(JSON.parse(event.data));
    source.onerror = () => {
      source.close();
      retry = setTimeout(() => renewToken().then(connect, source.onerror), RETRY_MS);
    };
  };
  connect();
  return {
    close() {
      clearTimeout(retry);
      source.onerror = null;
      source.close();
    },
  };
}

async function request(method, path, isRetry = false) {
  const sent = token;
  const response = await fetch(`api/${path}`, { method, headers: { "X-Kvorum-Token": token } });
  if (response.status === 403 && !isRetry) {
    await renewToken();
    if (token !== sent) return request(method, path, true);
  }
  const body = await response.json();
  const isDenied = response.status === 403;
  if (!response.ok) throw Object.assign(new Error(body.text), { isDenied });
  return body;
}

async function renewToken() {
  const page = new DOMParser().parseFromString(await (await fetch("./")).text(), "text/html");
  token = page.querySelector('meta[name="kvorum-token"]')?.content ?? token;
}
