import { useLive } from "../api";
import type { AuditEntry, ChangesEntry } from "../api.gen";
import { count, latency, plural } from "../format";
import { linkTo } from "../location";
import { Badge, Card, Failure, Heading, Moment, Tags } from "../parts/basics";
import { Diff, kindLabel, whyReload } from "../parts/diff";
import { Choice, type Column, PagedTable, paging, Search, type View } from "../parts/table";

function how({ reload, error, revision }: ChangesEntry) {
  if (!reload) return <Tags words={[revision ? "push" : "ports"]} />;
  return (
    <>
      {error ? <Badge tone="bad">reload failed</Badge> : <strong class="tag">reload</strong>} {reload.map(whyReload).join("; ")}
    </>
  );
}

function what({ pushes, objects }: ChangesEntry) {
  const first = pushes?.slice(0, 2) ?? [];
  return (
    <>
      {first.map(({ action, kind, name }) => (
        <div key={kind + name}>
          <span class="soft">
            {action} {kindLabel(kind)}
          </span>{" "}
          {name}
        </div>
      ))}
      {objects > first.length && <div class="soft">and {count(objects - first.length)} more</div>}
    </>
  );
}

const columns: Column<ChangesEntry>[] = [
  {
    title: "When",
    cell: ({ id, time }) => (
      <a href={linkTo("changes/one", { id, time })}>
        <Moment time={time} />
      </a>
    ),
  },
  { title: "What", cell: what },
  { title: "How and why", cell: how },
  { title: "Revision", number: true, cell: (e) => e.revision },
  { title: "Took", number: true, cell: (e) => e.tookMs > 0 && latency(e.tookMs) },
];

export function Changes({ params }: View) {
  const { data, error } = useLive("GET /changes", { query: { ...paging(params), only: params.show } });
  return (
    <>
      <Heading title="Changes">
        <a href={linkTo("changes/steering")}>Audit log</a>
      </Heading>
      <div class="row">
        <Search params={params} hint="Hostname, Service or Secret" />
        <Choice params={params} name="show" options={{ "": "All changes", routing: "Without endpoint changes", reloads: "Reloads" }} />
      </div>
      <Failure error={error} />
      <Card>
        <PagedTable page={data} params={params} columns={columns} id={(e) => String(e.id)} empty="None since the daemon started." />
        {params.q && <footer class="soft">A large change is cut to its first 50 objects, and the search finds only those.</footer>}
      </Card>
    </>
  );
}

export function Change({ params }: View) {
  const { data: change, error } = useLive("GET /changes/{id}", { id: params.id });
  if (!change) return <Failure error={error} />;
  // The numbers begin again with each daemon.
  if (params.time && params.time !== change.time) return <Failure error="That change is gone, because the daemon restarted." />;
  const partial = change.objects > (change.pushes?.filter((push) => push.action === "remove" || push.details?.length).length ?? 0);
  return (
    <>
      <Heading
        title={
          <>
            Change at <Moment time={change.time} />
          </>
        }
      >
        <span class="soft">
          {change.revision && `revision ${change.revision}, `}
          {change.tookMs > 0 && `took ${latency(change.tookMs)}`}
        </span>
      </Heading>
      <p>
        {how(change)} {!change.reload && change.revision && "It was applied without a reload."}
      </p>
      <Failure error={change.error} />
      {change.objects > 0 && (
        <Card title={plural(change.objects, "object")}>
          <Diff changes={change.pushes} />
          {partial && <footer class="soft">Some details are missing, because this change is large or old.</footer>}
        </Card>
      )}
    </>
  );
}

const auditColumns: Column<AuditEntry>[] = [
  { title: "When", cell: (e) => <Moment time={e.time} /> },
  { title: "Who", cell: (e) => e.who },
  {
    title: "What",
    cell: (e) => (
      <>
        <strong>{e.action}</strong> {e.detail}
      </>
    ),
  },
  {
    title: "Result",
    cell: (e) =>
      e.error ? (
        <>
          <Badge tone="bad">failed</Badge> {e.error}
        </>
      ) : (
        <Badge tone="good">done</Badge>
      ),
  },
];

export function Audit({ params }: View) {
  const { data, error } = useLive("GET /audit", { query: paging(params) });
  return (
    <>
      <Heading title="Audit log" />
      <Search params={params} hint="Who or what" />
      <Failure error={error} />
      <Card>
        <PagedTable page={data} params={params} columns={auditColumns} id={(e) => e.time} empty="No actions since the daemon started." />
      </Card>
    </>
  );
}
