// Talks to the broker.

async function read(response) {
  const text = await response.text();
  let value;
  try {
    value = JSON.parse(text);
  } catch {
    throw new Error(text.trim() || `The broker answered with status ${response.status}.`);
  }
  if (value.error) throw new Error(value.error);
  return value;
}

// A search may take long. Without a limit, a broker that hangs would leave its last figures on the page as current.
const [PATIENCE, SEARCH_PATIENCE] = [15_000, 60_000];

async function send(path, options, silence) {
  let response;
  try {
    response = await fetch(path, options);
  } catch {
    throw new Error(silence);
  }
  return read(response);
}

const load = (path, patience = PATIENCE) => send(path, { signal: AbortSignal.timeout(patience) }, "The broker doesn't answer.");

export function get(name, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== "" && value !== null);
  const query = new URLSearchParams(given).toString();
  return load(`/api/${name}${query && `?${query}`}`, name === "messages" ? SEARCH_PATIENCE : PATIENCE);
}

let me = null;

export async function getMe() {
  me ??= await get("me");
  return me;
}

// What to say about an empty list of topics or groups. Brokers leave out those that the user may not see.
export async function noneOr(noun, text) {
  return (await getMe()).acls_may_hide ? `There is no ${noun} that the ACLs let you see.` : text;
}

// The groups that read a topic. With `partial`, there may be others.
export async function groupsOf(topic) {
  const { groups, partial } = await get("lag");
  const { user, acls_may_hide: mayHide } = await getMe();
  const names = Object.keys(groups).filter((group) => groups[group].topics.includes(topic));
  return { names, partial: partial || Boolean(user && mayHide) };
}

export const getActivity = () => load("/activity");

export function change(name, body) {
  const headers = { "Content-Type": "application/json" };
  const doubt = body.preview ? "" : " The change may have been made; look before you repeat it.";
  const options = { method: "POST", headers, body: JSON.stringify(body) };
  return send(`/api/change/${name}`, options, `The broker doesn't answer.${doubt}`);
}

const INTERVAL = 3000;

// Runs a function now and then again and again, as long as its page is shown. `problem` gets the text of an error, or
// nothing after a success, and the function.
export function repeat(run, isShown, problem, interval = INTERVAL) {
  let loaded = null;
  const turn = async () => {
    if (!isShown()) return;
    if (!document.hidden) {
      try {
        await run();
        loaded = new Date();
        if (isShown()) problem("", run);
      } catch (error) {
        const age = loaded ? ` The figures are from ${loaded.toLocaleTimeString()}.` : "";
        if (isShown()) problem(`${error.message}${age} This page tries again.`, run);
      }
    }
    setTimeout(turn, interval);
  };
  return turn();
}

// Calls `update` with the traffic of all topics again and again. `rates` are bytes in, records in and bytes out per
// second, and null before the broker has measured them. The page's other requests report the same problems.
export function watchTraffic(update, isShown) {
  repeat(async () => update(await get("traffic")), isShown, () => {});
}

export const [BYTES_IN, RECORDS_IN, BYTES_OUT] = [0, 1, 2];

/** Makes the browser forget its password. Only this kind of request can replace the one that it has stored. */
export function signOut() {
  const request = new XMLHttpRequest();
  request.open("GET", "/sign-out", true, "signed-out", "x");
  return new Promise((resolve) => {
    request.onloadend = () => resolve(request.status === 200);
    request.send();
  });
}
