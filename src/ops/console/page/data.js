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

async function send(path, options) {
  let response;
  try {
    response = await fetch(path, options);
  } catch {
    throw new Error("The broker can't be reached. This page tries again.");
  }
  return read(response);
}

export function get(name, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== "" && value !== null);
  const query = new URLSearchParams(given).toString();
  return send(`/api/${name}${query && `?${query}`}`);
}

export const getActivity = () => send("/activity");

export function change(name, body) {
  const headers = { "Content-Type": "application/json" };
  return send(`/api/change/${name}`, { method: "POST", headers, body: JSON.stringify(body) });
}

const INTERVAL = 3000;

// Runs a function now and then again and again, as long as its page is shown. `problem` gets the text of an error, or
// nothing after a success.
export function repeat(run, isShown, problem, interval = INTERVAL) {
  const turn = async () => {
    if (!isShown()) return;
    if (!document.hidden) {
      try {
        await run();
        if (isShown()) problem("");
      } catch (error) {
        if (isShown()) problem(error.message);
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
