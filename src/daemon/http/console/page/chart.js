// A line chart of the last ten minutes. The legend shows the newest point, or the one under the pointer.
import { card, element, shape, show } from "./dom.js";
import { clock } from "./format.js";

// The axis of a young cluster grows in these steps.
const SPAN_STEP_MS = 120_000;
const SLOT_MS = 5000;
const [TOP, BOTTOM, HEIGHT, LEFT, RIGHT_MARGIN] = [8, 148, 170, 56, 4];

/** The next round number that is easy to halve. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/**
 * Leaves a gap where nothing was measured. A single point becomes a dot.
 * @param {Point[]} points @param {Figure} figure @param {(at: number) => number} x @param {(value: number) => number} y
 */
function path(points, figure, x, y) {
  const measured = points.filter((point) => point[figure] !== null);
  const steps = measured.map((point, index) => {
    const continues = index > 0 && point.at - measured[index - 1].at === SLOT_MS;
    return `${continues ? "L" : "M"}${x(point.at)},${y(Number(point[figure]))}h0`;
  });
  return steps.join("");
}

/**
 * @param {string} title
 * @param {[Figure, string, string][]} lines The figure, label and CSS classes of each line.
 * @param {(value: number) => string} format
 */
export function chart(title, lines, format) {
  const svg = shape("svg", { class: "chart", width: "100%", height: HEIGHT, role: "img", "aria-label": title });
  const [legend, time] = [element("div.legend"), element("span.dim")];
  /** @type {Point[]} */
  let points = [];
  /** @type {number | undefined} */
  let pointerX;

  function draw() {
    const last = points.at(-1);
    if (!last) return show(svg, shape("text", { x: "50%", y: "50%", "text-anchor": "middle" }, "No measurements yet"));
    const span = SPAN_STEP_MS * Math.ceil((last.at - points[0].at + SLOT_MS) / SPAN_STEP_MS);
    const right = svg.clientWidth - RIGHT_MARGIN;
    const top = ceiling(Math.max(1, ...points.flatMap((point) => lines.map(([figure]) => point[figure] ?? 0))));
    const x = (/** @type {number} */ at) => right - ((last.at - at) / span) * (right - LEFT);
    const y = (/** @type {number} */ value) => BOTTOM - (value / top) * (BOTTOM - TOP);
    const chosen = points.find((point) => x(point.at + SLOT_MS / 2) >= (pointerX ?? right)) ?? last;
    const grid = [0, top / 2, top].map((value) => [
      shape("line", { x1: LEFT, x2: right, y1: y(value), y2: y(value) }),
      shape("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
    ]);
    const times = ["end", "middle", "start"].map((anchor, half) => {
      const at = last.at - (half * span) / 2;
      return shape("text", { x: x(at), y: HEIGHT - 4, "text-anchor": anchor }, clock(at));
    });
    const paths = lines.map(([figure, , style]) =>
      shape("path", { class: style.replace(".", " "), d: path(points, figure, x, y) }),
    );
    const marker =
      pointerX !== undefined &&
      shape("line", { class: "marker", x1: x(chosen.at), x2: x(chosen.at), y1: TOP, y2: BOTTOM });
    show(svg, grid, times, paths.reverse(), marker);
    show(time, clock(chosen.at));
    const entries = lines.map(([figure, label, style]) => {
      const value = chosen[figure];
      return element("span", element(`i.${style}`), label, element("b", value === null ? "–" : format(value)));
    });
    show(legend, entries);
  }

  svg.onpointermove = svg.onpointerleave = (event) => {
    pointerX = event.type === "pointermove" ? event.clientX - svg.getBoundingClientRect().left : undefined;
    draw();
  };
  return {
    content: card(title, [svg, legend], time),
    /** @param {Overview} overview */
    update({ timeline }) {
      points = timeline;
      draw();
    },
  };
}
