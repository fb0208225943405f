import { useLive } from "../api";
import type { GatewaysGateway as Gateway, GatewaysListener as Listener, GatewaysRoute as Route } from "../api.gen";
import { count } from "../format";
import { linkTo } from "../location";
import { Badge, Card, Fact, Failure, Heading, Message, Tags, type Tone } from "../parts/basics";
import { type Column, counted, PagedTable, pageOf, Search, Table, type View } from "../parts/table";

const tones: Record<string, Tone> = { serving: "good", degraded: "warn" };

function verdict({ state, conditions, problem }: Pick<Gateway, "state" | "conditions" | "problem">) {
  return (
    <>
      <Badge tone={tones[state] ?? "bad"}>{state}</Badge>
      {problem && <p>{problem}</p>}
      {[...new Set(conditions?.map((c) => c.message))].map((message) => (
        <p key={message}>
          <Message text={message} />
        </p>
      ))}
    </>
  );
}

function addresses(g: Gateway) {
  return (
    <>
      {g.onHosts && <div>the addresses of the edge hosts</div>}
      {g.addresses?.map(({ value, refused }) => (
        <div key={value} title={refused}>
          {value} {refused && <Badge tone="bad">not used</Badge>}
        </div>
      ))}
    </>
  );
}

const port = (l: Listener) => `${l.port}/${l.protocol}`;

const gatewayColumns: Column<Gateway>[] = [
  { title: "Gateway", cell: ({ name }) => <a href={linkTo("gateways/one", { name })}>{name}</a> },
  { title: "Addresses", cell: addresses },
  { title: "Ports", cell: (g) => <Tags words={[...new Set(g.listeners?.map(port))]} /> },
  {
    title: "Routes",
    cell: (g) => (
      <>
        {count(g.routeCount)} {g.routes?.some((r) => r.state !== "serving") && <Badge tone="warn">some have errors</Badge>}
      </>
    ),
  },
  { title: "State", cell: verdict },
];

export function Gateways({ params }: View) {
  const { data, error } = useLive("GET /gateways", { query: { routes: 1 } }); // the worst one
  const text = (g: Gateway) => [g.name, g.addresses?.map((a) => a.value), g.listeners?.map((l) => l.hostname)].join(" ");
  const page = data && pageOf(data.gateways, params, text);
  return (
    <>
      <Heading title={counted("Gateways", page?.total)} />
      <Search params={params} hint="Gateway, address or hostname" />
      <Failure error={error} />
      <Card>
        <PagedTable page={page} params={params} columns={gatewayColumns} id={(g) => g.name} empty="No Gateway belongs to headgate." />
      </Card>
    </>
  );
}

const listenerColumns: Column<Listener>[] = [
  {
    title: "Listener",
    cell: (l) => (
      <>
        {l.protocol.startsWith("HTTP") ? <a href={linkTo("routes", { q: l.id })}>{l.name}</a> : l.name}{" "}
        <span class="soft">{l.listenerSet}</span>
      </>
    ),
  },
  { title: "Port", cell: port },
  { title: "Hostname", cell: (l) => l.hostname },
  { title: "Routes", cell: (l) => count(l.attachedRoutes), number: true },
  { title: "State", cell: verdict },
];

const routeColumns: Column<Route>[] = [
  {
    title: "Route",
    cell: (r) => (
      <>
        <span class="soft">{r.kind}</span>{" "}
        <a href={linkTo(/^(HTTP|GRPC)/.test(r.kind) ? "routes" : "services/tcp-udp", { q: r.name })}>{r.name}</a>
      </>
    ),
  },
  { title: "Listeners", cell: (r) => r.listeners?.join(", ") },
  { title: "State", cell: verdict },
];

export function OneGateway({ params }: View) {
  const { data, error } = useLive("GET /gateways", { query: { name: params.name } });
  const g = data?.gateways.find(({ name }) => name === params.name);
  if (!g) return <Failure error={error ?? (data && "There is no such Gateway.")} />;
  const routes = pageOf(g.routes ?? [], params, (r) => [r.kind, r.name, r.listeners].join(" "));
  return (
    <>
      <Heading title={g.name} />
      <Failure error={error} />
      <Card title="Gateway">
        <dl class="facts padded">
          <Fact name="State">{verdict(g)}</Fact>
          <Fact name="Addresses">{addresses(g)}</Fact>
          <Fact name="Class">{g.class}</Fact>
          <Fact name="Manifest">{g.origin}</Fact>
          {g.listenerSets?.map((set) => (
            <Fact key={set.name} name={`ListenerSet ${set.name}`}>
              {set.state === "not serving" && verdict(set)}
            </Fact>
          ))}
          {g.policies?.map((policy) => (
            <Fact key={policy.name} name={`BackendTLSPolicy ${policy.name}`}>
              {policy.state !== "serving" && verdict(policy)}
            </Fact>
          ))}
        </dl>
      </Card>
      <Card title="Listeners">
        <Table rows={g.listeners} columns={listenerColumns} id={(l) => l.id + port(l)} empty="It has no listener." />
      </Card>
      <Search params={params} hint="Route or listener" />
      <Card title="Routes">
        <PagedTable page={routes} params={params} columns={routeColumns} id={(r) => r.kind + r.name} empty="No route names this Gateway." />
      </Card>
    </>
  );
}
