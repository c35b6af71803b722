// Small live charts: the latest value in large figures, and its course over the last hour.
import { BYTES_IN, BYTES_OUT, get, RECORDS_IN, watchTraffic } from "./data.js";
import { byteRate, h, NOTHING, pending, rate, setText, svg } from "./dom.js";

const [WIDTH, HEIGHT] = [300, 64];

function chart(title, format) {
  const area = svg("path", { class: "area" });
  const line = svg("path", { class: "line" });
  const value = h("strong", {}, NOTHING);
  const most = h("span", {}, pending("Measuring"));
  const begin = h("span");
  const picture = svg("svg", {
    viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": title,
  }, area, line);
  const element = h("figure", { class: "chart" }, h("figcaption", {}, h("span", {}, title), value), picture,
    h("p", { class: "axis" }, begin, most, h("span", {}, "now")));

  // `points` are pairs of an age in seconds and a value, the oldest first. An unknown value leaves a gap.
  function update(points) {
    const known = points.filter(([, amount]) => amount !== undefined);
    setText(value, format(points.at(-1)[1]));
    if (known.length === 0) return;
    // A broker that has just started has less than an hour to show.
    const minutes = Math.min(60, Math.max(1, Math.ceil(known[0][0] / 60)));
    const highest = Math.max(...known.map(([, amount]) => amount));
    const x = (age) => Math.max(0, WIDTH - (age / (minutes * 60)) * WIDTH).toFixed(1);
    const y = (amount) => (HEIGHT - 2 - (highest === 0 ? 0 : amount / highest) * (HEIGHT - 6)).toFixed(1);
    const runs = [[]];
    for (const point of points) {
      if (point[1] === undefined) runs.push([]);
      else runs.at(-1).push(point);
    }
    const drawn = runs.filter((run) => run.length > 0);
    const course = (run) => run.map(([age, amount]) => `${x(age)} ${y(amount)}`).join("L");
    const filled = (run) => `M${x(run[0][0])} ${HEIGHT}L${course(run)}L${x(run.at(-1)[0])} ${HEIGHT}Z`;
    line.setAttribute("d", drawn.map((run) => `M${course(run)}`).join(""));
    area.setAttribute("d", drawn.map(filled).join(""));
    setText(begin, minutes === 60 ? "1 h ago" : `${minutes} min ago`);
    setText(most, `highest ${format(highest)}`);
    picture.setAttribute("aria-label", `${title}: now ${value.textContent}, highest ${format(highest)}`);
  }

  return { element, update };
}

// The charts of the cluster's traffic, or of one topic. `onTraffic` gets each measurement too.
export function trafficCharts({ topic = "", isShown, onTraffic = () => {} }) {
  const charts = [
    [RECORDS_IN, chart("Records written", rate)],
    [BYTES_IN, chart("Written", byteRate)],
    [BYTES_OUT, chart("Read by consumers", byteRate)],
  ];
  watchTraffic(async (traffic) => {
    onTraffic(traffic);
    const { points } = await get("history", { topic });
    const shown = topic ? [traffic.topics[topic]] : Object.values(traffic.topics);
    const isKnown = traffic.measured && shown.every((counts) => counts?.rates);
    for (const [nth, one] of charts) {
      // A rate is the average of a span, so it is drawn in the span's middle. The first one also covers its beginning.
      const past = points.map(([age, span, rates]) => [age + span / 2, rates?.[nth]]);
      const first = points.slice(0, 1).map(([age, span, rates]) => [age + span, rates?.[nth]]);
      const now = isKnown ? shown.reduce((sum, counts) => sum + counts.rates[nth], 0) : undefined;
      one.update([...first, ...past, [0, now]]);
    }
  }, isShown);
  return { element: h("div", { class: "charts" }, charts.map(([, one]) => one.element)) };
}
