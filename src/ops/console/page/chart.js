// A small live chart: the latest value in large figures, and its course over the last minutes.
import { h, setText, svg } from "./dom.js";

const [WIDTH, HEIGHT] = [300, 64];
const MINUTE_MS = 60_000;

export function chart(title, format) {
  const area = svg("path", { class: "area" });
  const line = svg("path", { class: "line" });
  const value = h("strong", {}, "–");
  const most = h("span");
  const begin = h("span");
  const picture = svg("svg", {
    viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": title,
  }, area, line);
  const element = h("figure", { class: "chart" }, h("figcaption", {}, h("span", {}, title), value), picture,
    h("p", { class: "axis" }, begin, most, h("span", {}, "now")));

  // `points` are pairs of a time in ms and a value.
  function update(points) {
    if (points.length === 0) return;
    const [now, latest] = points.at(-1);
    // At first there are only seconds to show.
    const minutes = Math.max(1, Math.ceil((now - points[0][0]) / MINUTE_MS));
    const span = minutes * MINUTE_MS;
    setText(begin, `${minutes} min ago`);
    const highest = Math.max(...points.map(([, y]) => y));
    const x = (at) => (WIDTH - ((now - at) / span) * WIDTH).toFixed(1);
    const y = (amount) => (HEIGHT - 2 - (highest === 0 ? 0 : amount / highest) * (HEIGHT - 6)).toFixed(1);
    const course = points.map(([at, amount]) => `${x(at)} ${y(amount)}`).join("L");
    line.setAttribute("d", `M${course}`);
    area.setAttribute("d", `M${x(points[0][0])} ${HEIGHT}L${course}L${WIDTH} ${HEIGHT}Z`);
    setText(value, format(latest));
    setText(most, `highest ${format(highest)}`);
    picture.setAttribute("aria-label", `${title}: now ${format(latest)}, highest ${format(highest)}`);
  }

  return { element, update };
}

// The charts of the cluster's traffic, or of one topic.
export function trafficCharts(rateFormat, byteFormat) {
  const charts = [
    ["recordsIn", chart("Records written", rateFormat)],
    ["bytesIn", chart("Written", byteFormat)],
    ["bytesOut", chart("Read by consumers", byteFormat)],
  ];
  const update = (samples) => {
    for (const [field, one] of charts) one.update(samples.map(({ at, rates }) => [at, rates?.[field] ?? 0]));
  };
  return { element: h("div", { class: "charts" }, charts.map(([, one]) => one.element)), update };
}
