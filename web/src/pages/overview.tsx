import { useState } from "preact/hooks";
import type { OverviewAttention, OverviewEdgeHost, OverviewOverview, TrafficGroupTraffic, TrafficRouteFigures } from "../api.gen";
import { count, plural, rate } from "../format";
import { linkTo } from "../location";
import { Accept, Drain, LogLevel, Reload, Undrain } from "../parts/actions";
import { Badge, Card, Command, Heading, Message, Notice, Since, State, Tags } from "../parts/basics";
import { Charts } from "../parts/charts";
import { Clusters } from "../parts/clusters";
import { Failures } from "../parts/failures";
import { figureColumns } from "../parts/figures";
import { Queues } from "../parts/queues";
import { type Column, Table } from "../parts/table";
import { NoVips, ownerColumns } from "./vips";

/** More items would push the charts off a wall display. */
const fewItems = 3;
const fewRows = 6;

function details({ topic, subject }: OverviewAttention): string | undefined {
  const pages: Record<string, string> = {
    vip: "vips",
    service: "services",
    certificate: "certificates",
    route: /^[^/]+$/.test(subject) ? "routes" : "routes/problems",
  };
  return pages[topic] && linkTo(pages[topic], { q: subject, sort: pages[topic] === "routes" ? "errors" : undefined });
}

function Attention({ overview: { attention, moreAttention, host } }: { overview: OverviewOverview }) {
  const [all, setAll] = useState(false);
  if (!attention?.length) return null;
  return (
    <section class="card" aria-label="Attention">
      <ul class="list">
        {attention.slice(0, all ? undefined : fewItems).map((item) => (
          <li key={`${item.cause} ${item.subject} ${item.remedy}`}>
            {item.severity === "critical" ? <Badge tone="bad">error</Badge> : <Badge tone="warn">warning</Badge>}
            <div>
              <p>
                <strong>{item.cause}</strong>: <Message text={item.sentence} />
              </p>
              {item.effects && <p class="soft">Effect: {item.effects.join("; ")}</p>}
              <div class="row">
                <Command text={item.remedy} />
                {item.code === "DeletionHeld" && <Accept />}
                {item.code === "HostDrained" && <Undrain host={host} />}
                {details(item) && <a href={details(item)}>Details</a>}
              </div>
            </div>
          </li>
        ))}
      </ul>
      {attention.length > fewItems && (
        <footer class="row">
          <button type="button" onClick={() => setAll(!all)}>
            {all ? "Show fewer" : `Show ${attention.length - fewItems} more`}
          </button>
          {moreAttention > 0 && <span class="soft">The other pages list {count(moreAttention)} more.</span>}
        </footer>
      )}
    </section>
  );
}

/** Shows the state in the words of `headgate status`. A lowered grade follows, because it explains why addresses move. */
function hostHealth({ grade, verdict, reason, drain }: OverviewEdgeHost) {
  const reasons = grade?.reasons?.map(({ message, detail }) => (detail ? `${message} (${detail})` : message));
  return (
    <>
      <State verdict={verdict} /> <State verdict={drain} />{" "}
      <span class="soft">
        <Message text={reasons ? `grade ${grade?.grade}: ${reasons.join("; ")}` : (reason ?? "")} />
      </span>
    </>
  );
}

const hostColumns: Column<OverviewEdgeHost>[] = [
  {
    title: "Edge host",
    cell: (h) => (
      <>
        <strong class="whole">{h.name}</strong> {h.self && <Tags words={["this host"]} />}
      </>
    ),
  },
  { title: "Health", cell: hostHealth },
  { title: "Started or lost", number: true, cell: (h) => <Since time={h.since} /> },
  { title: "VIPs", number: true, cell: (h) => h.owns },
];

/** The share of each host, which leads to its traffic alone. */
function shareColumn(group: TrafficGroupTraffic): Column<OverviewEdgeHost> {
  return {
    title: "Req/s",
    number: true,
    cell: ({ name }) => {
      const share = group.hosts?.find((h) => h.name === name);
      if (share && !share.unavailable) return <a href={linkTo("", { host: name })}>{rate(share.now.rate)}</a>;
      return (
        <span class="soft" title={share?.unavailable}>
          not counted
        </span>
      );
    },
  };
}

function whose(group: TrafficGroupTraffic | undefined): string {
  if (!group) return "on this host";
  if (group.only) return `on ${group.only}`;
  const hosts = group.hosts ?? [];
  const counted = hosts.filter((h) => !h.unavailable).length;
  return counted === hosts.length ? `on all ${counted} hosts` : `on ${counted} of ${hosts.length} hosts`;
}

function routeName({ host, object, service }: TrafficRouteFigures) {
  if (!object) return <span class="soft">{host ? `${host}, no such path` : "unknown hosts"}</span>;
  return (
    <>
      <a href={linkTo("routes", { q: `${host} ${object}` })}>{host || "(any host)"}</a> <span class="soft">{service}</span>
    </>
  );
}

const routeColumns: Column<TrafficRouteFigures>[] = [
  { title: "Hostname and Service", cell: routeName },
  ...figureColumns((r: TrafficRouteFigures) => r),
];
const routeId = (r: TrafficRouteFigures) => [r.host, r.kind, r.object, r.service, r.port].join(" ");

export function Overview({ overview, stale }: { overview: OverviewOverview; stale: boolean }) {
  const { host, hosts, vips, counts, queues, groupTraffic: group } = overview;
  const traffic = group ?? overview.traffic;
  const all = group ? "All on this host" : "All";
  const requests = queues?.length ? "finished requests" : "requests";
  const owners = hosts?.filter((h) => h.owns > 0).map((h) => h.name) ?? [];
  const drained = hosts?.[0]?.drained;
  const noneOf = (what: string) => (traffic.unavailable ? "Requests are not counted." : `No ${what} in the last half minute.`);
  return (
    <>
      <Heading title={stale ? "The last good state" : <State verdict={overview.verdict} />}>
        <span class="soft">
          {plural(counts.routes, "route")} · {plural(overview.services, "Service")} · {plural(overview.pods, "pod")} · revision{" "}
          {overview.revision}
        </span>
      </Heading>
      <Attention overview={overview} />
      <Queues queues={queues?.slice(0, fewItems)} />
      {traffic.unavailable && <Notice tone="idle">There are no traffic statistics: {traffic.unavailable}</Notice>}
      {group?.only && (
        <Notice tone="idle">
          This is the traffic of {group.only} alone.{" "}
          {!owners.includes(group.only) && owners.length > 0 && `The VIPs are at ${owners.join(", ")}. `}
          <a href={linkTo("")}>Show the whole group</a>
        </Notice>
      )}
      <Charts traffic={traffic} where={whose(group)} />
      {(overview.clusters?.length ?? 0) > 1 && <Clusters />}
      <div class="columns pairs">
        <Card
          title="Edge hosts"
          aside={
            <>
              {!!vips?.length && (drained ? <Undrain host={host} /> : <Drain overview={overview} />)}
              <Reload host={host} />
              <LogLevel host={host} />
            </>
          }
        >
          <Table
            rows={hosts}
            columns={group ? [...hostColumns, shareColumn(group)] : hostColumns}
            id={(h) => h.name}
            empty="No host is known."
          />
        </Card>
        <Card
          title="VIPs"
          aside={!!vips?.length && <a href={linkTo("vips")}>All {count(vips.length + overview.moreVips)}, with their moves</a>}
        >
          <Table rows={vips?.slice(0, fewRows)} columns={ownerColumns} id={(vip) => vip.name} empty={<NoVips />} />
        </Card>
      </div>
      <div class="columns pairs">
        <Card title="Busiest routes" aside={<a href={linkTo("routes", { sort: "rate" })}>{all}</a>}>
          <Table rows={traffic.busiest?.slice(0, fewRows)} columns={routeColumns} id={routeId} empty={noneOf(requests)} />
        </Card>
        <Card title="Failing routes" aside={<a href={linkTo("routes", { sort: "errors" })}>{all}</a>}>
          <Table rows={traffic.failing?.slice(0, fewRows)} columns={routeColumns} id={routeId} empty={noneOf("errors")} />
        </Card>
      </div>
      <Failures failures={traffic.failures?.slice(0, fewRows)} />
      <p class="soft">
        headgate {overview.version}, started <Since time={overview.started} />, reads {overview.source.detail}
      </p>
    </>
  );
}
