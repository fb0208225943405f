import { useEffect, useRef, useState } from "preact/hooks";
import type { TrafficTraffic } from "../api.gen";
import { clock, latency, none, percent, rate } from "../format";
import { quantile } from "./figures";
import type { Look, Plot } from "./plot";

interface Kind extends Look {
  title: string;
  lines: { field: "rate" | "errorShare" | "p50Ms" | "p99Ms"; label: string }[];
  /** Writes the large figures, where `format` is too exact. */
  headline?: (value: number) => string;
}

const kinds: Kind[] = [
  { title: "Requests", lines: [{ field: "rate", label: "per second" }], colours: ["--accent"], format: rate, least: 1 },
  { title: "Errors", lines: [{ field: "errorShare", label: "are 5xx" }], colours: ["--bad"], format: percent, least: 0.02 },
  {
    title: "Latency",
    lines: [
      { field: "p99Ms", label: "p99" },
      { field: "p50Ms", label: "p50" },
    ],
    colours: ["--second", "--accent"],
    format: latency,
    headline: quantile,
    least: 10,
  },
];

/** `where` says whose traffic it is. */
export function Charts({ traffic, where }: { traffic: TrafficTraffic; where: string }) {
  return (
    <div class="columns">
      {kinds.map((kind) => (
        <Chart key={kind.title} kind={kind} traffic={traffic} where={where} />
      ))}
    </div>
  );
}

const secondsAt = (hour: TrafficTraffic["hour"], index: number) => Date.parse(hour.start) / 1000 + (index + 1) * hour.stepSeconds;

function Chart({ kind, traffic: { hour, now, unavailable }, where }: { kind: Kind; traffic: TrafficTraffic; where: string }) {
  const box = useRef<HTMLDivElement>(null);
  const [plot, setPlot] = useState<Plot>();
  const [pointed, setPointed] = useState<number>();
  useEffect(() => {
    // uPlot is half of all code, and loads after the first paint. If it does not, the figures stand alone.
    import("./plot").then(({ createPlot }) => box.current && setPlot(createPlot(box.current, kind, setPointed)), console.warn);
  }, [kind]);
  useEffect(() => plot?.remove, [plot]);
  useEffect(() => {
    const times = (hour.rate ?? []).map((_, index) => secondsAt(hour, index));
    const measured = times.find((_, index) => hour.rate?.[index] !== null);
    plot?.show([times, ...kind.lines.map(({ field }) => hour[field] ?? [])], measured);
  }, [plot, hour, kind]);

  const figure = (field: Kind["lines"][number]["field"]) => {
    const current = !unavailable && (now.requests > 0 || field === "rate") ? now[field] : null;
    const value = pointed === undefined ? current : hour[field]?.[pointed];
    return typeof value === "number" ? (kind.headline ?? kind.format)(value) : none;
  };
  return (
    <section class="card chart" aria-label={kind.title}>
      <h2>
        {kind.title} <span class="soft">{pointed === undefined ? where : `at ${clock(new Date(1000 * secondsAt(hour, pointed)))}`}</span>
      </h2>
      <div class="figures">
        {kind.lines.map(({ field, label }, at) => (
          <p key={field}>
            <strong>{figure(field)}</strong> <span class="soft">{label}</span>
            {kind.lines.length > 1 && <span class={at ? "key dashed" : "key"} style={{ color: `var(${kind.colours[at]})` }} />}
          </p>
        ))}
      </div>
      <div ref={box} class="plot" role="img" aria-label={`${kind.title} in the last hour`} />
    </section>
  );
}
