// A line chart over time. The pointer or the arrow keys select a point, whose values the legend shows.
import { html, svg, update } from "./dom.js";
import { time } from "./format.js";
import { card, color, muted, swatch } from "./widgets.js";

const MARGIN = { top: 14, right: 16, bottom: 28, left: 60 };
const SPAN_MIN_MS = 60000;
const TIME_STEPS_MS = [15000, 30000, 60000, 120000, 300000];
const LABEL_WIDTH = 75;

/** Returns round values from 0 to at least `highest`. */
function ticksUpTo(highest) {
  const unit = 10 ** Math.floor(Math.log10(highest / 4));
  const step = unit * [1, 2, 2.5, 5, 10].find((factor) => 4 * factor * unit >= highest * 0.999);
  return Array.from({ length: Math.ceil(highest / step - 1e-9) + 1 }, (_, index) => index * step);
}

/** Returns the runs of consecutive points that pass a test. */
function runsOf(points, test) {
  const runs = [[]];
  for (const point of points) test(point) ? runs.at(-1).push(point) : runs.push([]);
  return runs.filter((run) => run.length);
}

/** `series` are pairs of a name and a field of the points. The vertical axis reaches at least `least`. */
export function chart({ title, series, format, axisFormat = format, least }) {
  let points = [];
  let selected = null;
  let timeAt = () => 0;
  const legend = html("p", { class: "legend" });
  const plot = svg("svg", {
    class: "chart",
    role: "img",
    tabindex: 0,
    onpointermove: (event) => select(timeAt(event.clientX - plot.getBoundingClientRect().left)),
    onpointerleave: () => select(null),
    onblur: () => select(null),
    onkeydown(event) {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (step) select(points[points.indexOf(shownPoint()) + step]?.time ?? selected);
    },
  });

  function select(moment) {
    selected = moment;
    draw();
  }

  function shownPoint() {
    if (selected == null || !points.length) return points.at(-1);
    return points.reduce((best, each) => (Math.abs(each.time - selected) < Math.abs(best.time - selected) ? each : best));
  }

  function draw() {
    const { width, height } = plot.getBoundingClientRect();
    if (!width) return;
    const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, height - MARGIN.bottom];
    const end = points.at(-1)?.time ?? Date.now();
    const span = Math.max(SPAN_MIN_MS, end - (points[0]?.time ?? end));
    const ticks = ticksUpTo(Math.max(0, ...points.flatMap((point) => series.map(([, field]) => point[field] ?? 0)), least));
    const x = (moment) => right - ((end - moment) / span) * (right - left);
    const y = (value) => bottom - (value / ticks.at(-1)) * (bottom - MARGIN.top);
    timeAt = (offset) => end - ((right - offset) / (right - left)) * span;

    const step = TIME_STEPS_MS.find((each) => (each / span) * (right - left) >= LABEL_WIDTH) ?? TIME_STEPS_MS.at(-1);
    const moments = Array.from({ length: Math.floor(span / step) + 1 }, (_, index) => (Math.floor(end / step) - index) * step);
    const shown = shownPoint();
    plot.replaceChildren(
      ...runsOf(points, (point) => point.partial).map((run) => {
        const [from, to] = [x(run[0].time) - 2, x(run.at(-1).time) + 2];
        return svg("rect", { class: "band", x: from, width: to - from, y: MARGIN.top, height: bottom - MARGIN.top });
      }),
      ...ticks.flatMap((value) => [
        svg("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
        svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, value ? axisFormat(value) : "0"),
      ]),
      ...moments
        .filter((moment) => x(moment) >= left && x(moment) <= width - 26)
        .map((moment) => svg("text", { x: x(moment), y: bottom + 17, "text-anchor": "middle" }, time(moment))),
      ...series.flatMap(([, field], index) =>
        // No line joins partial points to complete ones, because the traffic did not change there.
        [true, false].flatMap((partial) => runsOf(points, (point) => point[field] != null && point.partial === partial)).map((run) => {
          const path = `M${run.map((point) => `${x(point.time).toFixed(1)},${y(point[field]).toFixed(1)}`).join("L")}h0`;
          const area = series.length === 1 && svg("path", { class: "area", d: `${path}V${bottom}H${x(run[0].time)}Z` });
          return svg("g", { class: run[0].partial && "partial", style: color(index) }, area, svg("path", { class: "line", d: path }));
        }),
      ),
    );
    const isSelected = selected != null && shown != null;
    if (isSelected) plot.append(svg("line", { class: "cursor", x1: x(shown.time), x2: x(shown.time), y1: MARGIN.top, y2: bottom }));
    const values = series.map(([name, field]) => [name, format(shown?.[field]) + (shown?.partial ? " (partial)" : "")]);
    update(legend, values.map(([name, value], index) => html("span", {}, swatch(index), muted(`${name} `), value)));
    update(moment, isSelected && time(shown.time));
    plot.setAttribute("aria-label", `${title}: ${values.map((pair) => pair.join(" ")).join(", ")}`);
  }

  const moment = muted("");
  new ResizeObserver(draw).observe(plot);
  return {
    element: card(title, moment, legend, plot),
    show(newPoints) {
      points = newPoints;
      draw();
    },
  };
}
