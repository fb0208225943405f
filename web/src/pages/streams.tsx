import { useLive } from "../api";
import type { ServicesPool, ServicesService, ServicesTraffic } from "../api.gen";
import { bytes, count, fullName, none } from "../format";
import { linkTo } from "../location";
import { Badge, Card, Failure, Heading, Notice, Tags, type Tone } from "../parts/basics";
import { type Column, counted, PagedTable, pageOf, Search, Table, type View } from "../parts/table";

const tones: Record<string, Tone> = { serving: "good", pending: "warn" };

const place = ({ address, port }: ServicesService) => (address ? `${address.includes(":") ? `[${address}]` : address}:${port}` : "");
const identity = (s: ServicesService) => [`${s.namespace}/${s.name}`, place(s), s.protocol, s.serverName, s.upstream].join(" ");

function counter(title: string, field: keyof ServicesTraffic, format = count): Column<ServicesService> {
  return { title, number: true, cell: ({ traffic }) => (traffic ? format(traffic[field]) : none) };
}

const columns: Column<ServicesService>[] = [
  {
    title: "Source",
    cell: (s) => (
      <>
        <span class="soft">{s.kind}</span> <span class="whole">{fullName(s)}</span>
      </>
    ),
  },
  {
    title: "Address",
    cell: (s) => (
      <>
        <span class="whole">{place(s)}</span> {s.serverName} <Tags words={[s.protocol ?? [], s.way ?? []].flat()} />
      </>
    ),
  },
  {
    title: "State",
    cell: (s) => (
      <>
        <Badge tone={tones[s.state] ?? "bad"}>{s.state}</Badge> <span class="soft">{s.reason}</span>
      </>
    ),
  },
  {
    title: "Pods",
    number: true,
    cell: ({ upstream, ready, peers }) =>
      upstream && (
        <a href={linkTo("services/pods", { upstream })}>
          {ready} of {peers} ready
        </a>
      ),
  },
  counter("Open", "active"),
  counter("Connections", "connections"),
  counter("Dropped", "drops"),
  counter("Received", "receivedBytes", bytes),
  counter("Sent", "sentBytes", bytes),
];

const poolColumns: Column<ServicesPool>[] = [
  { title: "Pool", cell: (pool) => pool.name },
  { title: "Addresses", cell: (pool) => pool.addresses?.join(", ") },
  {
    title: "Used",
    number: true,
    cell: ({ used, size }) => (
      <>
        {used >= size && <Badge tone="warn">full</Badge>} {count(used)} of {count(size)}
      </>
    ),
  },
];

export function Streams({ params }: View) {
  const { data, error } = useLive("GET /services");
  const page = data && pageOf(data.services, params, (s) => `${identity(s)} ${s.state}`);
  return (
    <>
      <Heading title={counted("TCP and UDP services", page?.total)}>
        <a href={linkTo("services")}>All Services</a>
      </Heading>
      <Search params={params} hint="Name, address, port or state" />
      <Failure error={error} />
      {data?.notes?.map((note) => (
        <Notice key={note} tone="warn">
          {note}
        </Notice>
      ))}
      <Card>
        <PagedTable page={page} params={params} columns={columns} id={identity} empty="There are no TCP or UDP services." />
      </Card>
      {!!data?.pools?.length && (
        <Card title="Address pools">
          <Table rows={data.pools} columns={poolColumns} id={(pool) => pool.name} empty="" />
        </Card>
      )}
    </>
  );
}
