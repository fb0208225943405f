import type { FailureSummary } from "../api.gen";
import { count } from "../format";
import { Badge, Card, Message, Since, type Tone } from "./basics";
import { type Column, Table } from "./table";

const tones: Record<string, Tone> = { fault: "bad", refusal: "warn" };

const columns: Column<FailureSummary>[] = [
  { title: "Reason", cell: (f) => <Badge tone={tones[f.class ?? ""] ?? "idle"}>{f.reason}</Badge> },
  { title: "Route", cell: (f) => `${f.host} ${f.object}`.trim() || "no route" },
  { title: "Requests", cell: (f) => count(f.recent) },
  { title: "Last", cell: (f) => <Since time={f.last} /> },
  { title: "Cause", cell: (f) => <Message text={`${f.explanation}. ${f.advice}`} /> },
];

const failureId = (f: FailureSummary) => [f.host, f.kind, f.object, f.service, f.port, f.reason].join(" ");

/** Lists why requests have failed. It shows nothing if none has. */
export function Failures({ failures }: { failures: FailureSummary[] | null | undefined }) {
  if (!failures?.length) return null;
  return (
    <Card title="Failures of the last 5 minutes" focusable>
      <Table rows={failures} columns={columns} id={failureId} empty="" />
    </Card>
  );
}
