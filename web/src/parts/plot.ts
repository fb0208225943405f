import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { clock } from "../format";

export type Data = uPlot.AlignedData;

export interface Look {
  /** A CSS variable for each line. The first line is filled, the others are dashed. */
  colours: string[];
  format: (value: number) => string;
  /** The scale reaches at least this far, so that noise does not look like a peak. */
  least: number;
}

export interface Plot {
  /** The chart begins at `from`, but shows at least five minutes: a daemon that has just started has no hour to show. */
  show: (data: Data, from: number | undefined) => void;
  remove: () => void;
}

/** Fills an element with a chart. `point` learns the index under the pointer. */
export function createPlot(box: HTMLElement, look: Look, point: (index: number | undefined) => void): Plot {
  const style = getComputedStyle(box);
  const colour =
    (name: string, alpha = "") =>
    () =>
      style.getPropertyValue(name).trim() + alpha;
  const em = Number.parseFloat(style.fontSize);
  const size = () => ({ width: box.clientWidth, height: box.clientHeight });
  const axis: uPlot.Axis = { stroke: colour("--soft"), font: `${Math.round(0.8 * em)}px ${style.fontFamily}`, ticks: { show: false } };
  let first: number | undefined;
  const options: uPlot.Options = {
    ...size(),
    padding: [em, 1.4 * em, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "traffic" } },
    scales: {
      x: { range: (_plot, _min, last) => [Math.min(last - 300, first ?? last), last] },
      y: { range: (_plot, _min, max) => [0, Math.max(look.least, 1.1 * max)] },
    },
    axes: [
      {
        ...axis,
        size: 2 * em,
        space: 4 * em,
        incrs: [60, 120, 300, 600, 900, 1800],
        grid: { show: false },
        values: (_, times) => times.map((time) => clock(new Date(1000 * time)).slice(0, 5)),
      },
      {
        ...axis,
        size: 3.7 * em,
        space: 2 * em,
        grid: { stroke: colour("--line"), width: 1 },
        values: (_, values) => values.map(look.format),
      },
    ],
    series: [
      {},
      ...look.colours.map((name, at) => ({
        stroke: colour(name),
        width: 1.5,
        points: { show: false, size: 4, filter: lonePoints },
        ...(at === 0 ? { fill: colour(name, "22") } : { dash: [5, 4] }),
      })),
    ],
    hooks: { setCursor: [(plot) => point(plot.cursor.idx ?? undefined)] },
  };
  const plot = new uPlot(options, [[], ...look.colours.map(() => [])], box);
  const fit = () => plot.setSize(size());
  const observer = new ResizeObserver(fit);
  observer.observe(box);
  addEventListener("themechange", fit);
  return {
    show(data, from) {
      first = from;
      plot.setData(data);
    },
    remove() {
      observer.disconnect();
      removeEventListener("themechange", fit);
      plot.destroy();
    },
  };
}

/** A value between two gaps makes no line, so it gets a dot. */
function lonePoints(plot: uPlot, series: number): number[] {
  const known = Array.from(plot.data[series] ?? [], (value) => typeof value === "number");
  return known.flatMap((here, at) => (here && !known[at - 1] && !known[at + 1] ? [at] : []));
}
