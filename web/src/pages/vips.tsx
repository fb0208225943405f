import { useLive } from "../api";
import type { OverviewVIP, OverviewVIPMove, PeeringSession } from "../api.gen";
import { linkTo } from "../location";
import { Move } from "../parts/actions";
import { Badge, Card, Empty, Failure, Heading, Moment, Since } from "../parts/basics";
import { type Column, counted, PagedTable, pageOf, Search, Table, type View } from "../parts/table";

const noVips = (unavailable: string | undefined) =>
  unavailable ? "The VIPs are not known, because the VIP process does not answer." : "There are no VIPs.";

export function NoVips() {
  const { data } = useLive("GET /vips/owners");
  return <>{data ? noVips(data.unavailable) : "No data yet."}</>;
}

export const ownerColumns: Column<OverviewVIP>[] = [
  {
    title: "VIP",
    cell: ({ name, addresses }) => (
      <>
        <a href={linkTo("vips", { q: name })}>{name}</a>{" "}
        <span class="soft">{addresses?.filter((a) => a.split("/")[0] !== name).join(", ")}</span>
      </>
    ),
  },
  { title: "Owner", cell: ({ owner }) => <Badge tone={owner ? "good" : "bad"}>{owner || "nobody"}</Badge> },
  { title: "Since", cell: ({ since }) => <Since time={since} /> },
];

function candidates(vip: OverviewVIP) {
  return vip.candidates?.map(({ host, priority, eligible, reason }) => (
    <div key={host}>
      {host} <span class="soft">priority {priority}</span> {!eligible && <Badge tone="warn">not eligible</Badge>} {reason}
    </div>
  ));
}

const columns: Column<OverviewVIP>[] = [
  ...ownerColumns,
  { title: "Candidates", cell: candidates },
  { title: "Action", number: true, cell: (vip) => <Move vip={vip} /> },
];

const sessionColumns: Column<PeeringSession>[] = [
  { title: "Peer", cell: ({ peer, address, asn }) => `${peer} (${address}, AS ${asn})` },
  {
    title: "State",
    cell: ({ established, message, unsent }) => (
      <>
        <Badge tone={established ? "good" : "bad"}>{established ? "established" : "down"}</Badge> {message ?? unsent}
      </>
    ),
  },
  { title: "Since", cell: ({ since }) => <Since time={since} /> },
  { title: "BFD", cell: ({ bfd }) => (bfd ? <Badge tone={bfd === "up" ? "good" : "warn"}>{bfd}</Badge> : "off") },
  { title: "Prefixes", number: true, cell: ({ announced }) => announced },
];

function Timeline({ moves }: { moves: OverviewVIPMove[] }) {
  if (moves.length === 0) return <Empty>No moves since the VIP process started.</Empty>;
  return (
    <ol class="steps">
      {moves.map(({ time, vip, from, to, sentence }) => (
        <li key={time + vip}>
          <h3 class="soft">
            <Moment time={time} />, <Since time={time} />
          </h3>
          <p>
            <strong>{vip}</strong> {from || "nobody"} → {to || <Badge tone="bad">nobody</Badge>}
          </p>
          <p class="soft">{sentence}</p>
        </li>
      ))}
    </ol>
  );
}

export function Vips({ params }: View) {
  const { data, error } = useLive("GET /vips/owners");
  const search = (hosts: (vip: OverviewVIP) => unknown) =>
    data && pageOf(data.vips, params, (vip) => `${vip.name} ${vip.addresses} ${hosts(vip)}`);
  const owned = search((vip) => vip.owner);
  // A host that is down owns nothing, so its name finds the VIPs that it has lost.
  const page = owned?.total ? owned : search((vip) => data?.moves?.filter((move) => move.vip === vip.name).map((move) => move.from));
  const moves = data?.moves?.filter((move) => !params.q || move.from === params.q || page?.items.some((vip) => vip.name === move.vip));
  return (
    <>
      <Heading title={counted("VIPs", data?.unavailable ? undefined : page?.total)} />
      <Search params={params} hint="Name, address or owner" />
      <Failure error={error ?? data?.unavailable} />
      <Card>
        <PagedTable page={page} params={params} columns={columns} id={(vip) => vip.name} empty={noVips(data?.unavailable)} />
      </Card>
      {!!data?.bgp?.length && (
        <Card title="BGP sessions of this host">
          <Table rows={data.bgp} columns={sessionColumns} id={(session) => session.peer} empty="" />
        </Card>
      )}
      {!!data?.vips?.length && (
        <Card title="Moves">
          <Timeline moves={moves ?? []} />
        </Card>
      )}
    </>
  );
}
