import type { TrafficFigures } from "../api.gen";
import { latency, none, percent, rate } from "../format";
import { Badge } from "./basics";
import type { Column } from "./table";

/** The histogram reaches from 5 ms to 600 s; beyond that only the bound is known. Within a bucket, only the first digit means anything. */
export function quantile(ms: number): string {
  if (ms <= 5) return "<5 ms";
  return ms >= 600_000 ? ">600 s" : `~${latency(Number(ms.toPrecision(1)))}`;
}

function Errors({ share }: { share: number }) {
  return share >= 0.01 ? <Badge tone={share >= 0.05 ? "bad" : "warn"}>{percent(share)}</Badge> : percent(share);
}

export function figureColumns<Row>(of: (row: Row) => TrafficFigures): Column<Row>[] {
  const column = (title: string, cell: Column<TrafficFigures>["cell"]): Column<Row> => ({
    title,
    number: true,
    cell: (row) => (of(row).requests > 0 ? cell(of(row)) : <span class="soft">{none}</span>),
  });
  return [
    column("Req/s", (f) => rate(f.rate)),
    column("p50", (f) => quantile(f.p50Ms)),
    column("p99", (f) => quantile(f.p99Ms)),
    column("5xx", (f) => <Errors share={f.errorShare} />),
  ];
}
