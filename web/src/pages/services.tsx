import { useLive } from "../api";
import type { LuapushPeerTraffic, PeersPod, PeersUpstream } from "../api.gen";
import { count, latency, none, percent, plural } from "../format";
import { linkTo } from "../location";
import { Card, Failure, Heading, Message, Notice, State } from "../parts/basics";
import { Problems } from "../parts/problems";
import { serviceOf } from "../parts/queues";
import { type Column, counted, PagedTable, paging, Search, type View } from "../parts/table";

function number<Row>(title: string, of: (row: Row) => number | undefined): Column<Row> {
  const cell = (n: number | undefined) => (n ? count(n) : <span class="soft">{n ?? none}</span>);
  return { title, number: true, cell: (row) => cell(of(row)) };
}

/** An upstream such as "shop/idp.example.com/443#url" is not a Service, but the host of a URL, for example an identity provider. */
function name({ upstream }: PeersUpstream) {
  const url = /^([^/]+)\/(.+)\/(\d+)#url/.exec(upstream);
  return (
    <>
      <a href={linkTo("services/pods", { upstream })}>{url ? `${url[2]}:${url[3]}` : upstream}</a>{" "}
      {url && <span class="soft">a URL in namespace {url[1]}, not a Service</span>}
    </>
  );
}

const serviceColumns: Column<PeersUpstream>[] = [
  { title: "Service and port", cell: name },
  { title: "Health", cell: (u) => <State verdict={u.verdict} /> },
  number("Pods", (u) => u.peers + (u.unready ?? 0)),
  number("Not ready", (u) => u.unready ?? 0),
  number("Down", (u) => u.down),
  number("Ejected", (u) => u.ejected),
  number("Draining", (u) => u.draining),
  number("In flight", (u) => (u.inFlightUnknown ? undefined : u.inFlight)),
  number("Waiting", (u) => u.queued),
];

export function Services({ params }: View) {
  const { data, error } = useLive("GET /upstreams", { query: paging(params) });
  return (
    <>
      <Heading title={counted("Services", data?.total)}>
        <a href={linkTo("services/tcp-udp")}>TCP and UDP services</a>
      </Heading>
      <Search params={params} hint="Namespace or Service" />
      <Failure error={error} />
      <Card>
        <PagedTable page={data} params={params} columns={serviceColumns} id={(u) => u.upstream} empty="No route leads to a Service yet." />
      </Card>
    </>
  );
}

/** A pod that fails keeps the samples from before, so its time would mislead. */
function responseMs({ state, peer }: PeersPod): number | undefined {
  return state === "down" || state === "ejected" || peer?.failures ? undefined : peer?.latencyMs || peer?.ewmaMs || undefined;
}

function share(title: string, of: (recent: LuapushPeerTraffic) => number): Column<PeersPod> {
  const cell = ({ peer }: PeersPod) => (peer?.recent ? percent(of(peer.recent)) : <span class="soft">{none}</span>);
  return { title, number: true, cell };
}

export function PodState({ pod }: { pod: PeersPod }) {
  const { verdict, why, peer } = pod;
  const notes = [
    why,
    peer?.lastError && `last error: ${peer.lastError.reason}, ${peer.lastError.secondsAgo} s ago`,
    peer && peer.share < 1 && `slow start: ${percent(peer.share)} of its share`,
  ];
  return (
    <>
      <State verdict={verdict} />{" "}
      <span class="soft">
        <Message text={notes.filter(Boolean).join("; ")} />
      </span>
    </>
  );
}

const podColumns: Column<PeersPod>[] = [
  {
    title: "Pod",
    cell: (pod) => (
      <>
        <strong>{pod.name}</strong> {pod.address}
      </>
    ),
  },
  { title: "Node", cell: (pod) => pod.node },
  { title: "State", cell: (pod) => <PodState pod={pod} /> },
  share("Share of requests", (recent) => recent.shareOfRequests),
  share("Share of errors", (recent) => recent.shareOfErrors),
  {
    title: "Answers in",
    number: true,
    cell: (pod) => {
      const ms = responseMs(pod);
      return ms ? latency(ms) : <span class="soft">{none}</span>;
    },
  },
  number("In flight", ({ peer }) => (peer?.inFlightUnknown ? undefined : peer?.inFlight)),
  number("Weight", (pod) => pod.peer?.weight),
  number("Failures in a row", (pod) => pod.peer?.failures),
  number("Ejections", (pod) => pod.peer?.ejections),
];

export function Pods({ params }: View) {
  const { data, error } = useLive("GET /pods", { query: { ...paging(params), upstream: params.upstream } });
  if (!data) return <Failure error={error} />;
  const { service, pods } = data;
  return (
    <>
      <Heading title={service.upstream}>
        <a href={linkTo(service.stream ? "services/tcp-udp" : "routes", { q: service.upstream })}>
          {service.stream ? "Its addresses" : "Its routes"}
        </a>
        ·<a href={linkTo("changes", { q: service.upstream })}>Its changes</a>
        {!service.stream && (
          <>
            ·<a href={linkTo("clients", { service: serviceOf(service.upstream) })}>Busiest clients</a>
          </>
        )}
      </Heading>
      {service.panic && <Notice tone="bad">So many pods are down or ejected that all of them get requests again.</Notice>}
      {service.queued > 0 && <Notice tone="warn">Waiting for a free pod: {plural(service.queued, "request")}.</Notice>}
      {service.proxyError && <Notice tone="warn">The load and ejections of the pods are not available: {service.proxyError}</Notice>}
      <Problems problems={service.problems} />
      <Search params={params} hint="Pod, address, node or state" />
      <Card title="Pods" aside={service.algorithm && <span class="soft">balanced by {service.algorithm}</span>}>
        <PagedTable
          page={pods}
          params={params}
          columns={podColumns.filter((column) => !service.stream || !column.number)}
          id={(pod) => pod.address}
          empty="The Service has no endpoints. Check its selector."
        />
      </Card>
    </>
  );
}
