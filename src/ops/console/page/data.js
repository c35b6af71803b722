// Talks to the broker, and keeps the traffic of the last minutes.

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

export function change(name, body) {
  const headers = { "Content-Type": "application/json" };
  return send(`/api/change/${name}`, { method: "POST", headers, body: JSON.stringify(body) });
}

const INTERVAL = 3000;
const SAMPLES_MAX = 100;

// The traffic per second: of all topics, and by topic, the oldest sample first. The first rates need two readings.
export const traffic = { samples: [], topics: {}, sizes: {} };

let last = null;

const perSecond = (now, before, seconds) => {
  const difference = (field) => Math.max(0, now[field] - (before?.[field] ?? 0)) / seconds;
  return { bytesIn: difference("bytes_in"), recordsIn: difference("records_in"), bytesOut: difference("bytes_out") };
};

async function readTraffic() {
  const { topics } = await get("traffic");
  const at = performance.now();
  traffic.sizes = Object.fromEntries(Object.entries(topics).map(([name, counts]) => [name, counts.bytes]));
  if (last) {
    const seconds = (at - last.at) / 1000;
    const rates = Object.entries(topics).map(([name, counts]) => [name, perSecond(counts, last.topics[name], seconds)]);
    traffic.topics = Object.fromEntries(rates);
    const total = { bytesIn: 0, recordsIn: 0, bytesOut: 0 };
    for (const [, one] of rates) for (const field of Object.keys(total)) total[field] += one[field];
    traffic.samples.push({ at, total, topics: traffic.topics });
    traffic.samples.splice(0, traffic.samples.length - SAMPLES_MAX);
  }
  last = { at, topics };
}

let listener = () => {};

// Calls this function whenever there are new rates. There is one listener, the page that is shown.
export function onTraffic(next) {
  listener = next;
}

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

export function watchTraffic() {
  // The page that is shown reports the same problems.
  repeat(async () => {
    await readTraffic();
    listener();
  }, () => true, () => {});
}
