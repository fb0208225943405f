import { useLive } from "../api";
import type { ClustersDetails as Cluster } from "../api.gen";
import { count } from "../format";
import { Badge, Card, Failure, Message, Notice, Since, Tags } from "./basics";
import { type Column, Table } from "./table";

const shownMissing = 3;

const shareText = (percent: number, standby?: boolean) => (standby ? "standby" : `${Math.round(10 * percent) / 10} %`);

function traffic(cluster: Cluster) {
  return (
    <>
      <strong class="whole">{shareText(cluster.percent, cluster.standby)}</strong>
      {Object.entries(cluster.namespaceShares ?? {}).map(([namespace, share]) => (
        <div class="soft" key={namespace}>
          {namespace}: {shareText(share.weight, share.standby)}
        </div>
      ))}
    </>
  );
}

function health({ problems, source, inUse, home, overlaps }: Cluster) {
  return (
    <>
      {source.healthy && !problems?.length ? (
        <Badge tone="good">healthy</Badge>
      ) : (
        <Badge tone={inUse || home ? "bad" : "warn"}>{source.healthy ? "has errors" : "not readable"}</Badge>
      )}
      {problems?.map((problem) => (
        <div class="soft" key={problem}>
          <Message text={problem} />
        </div>
      ))}
      {overlaps && <div class="soft">Reached through NodePorts, because its pod network overlaps that of {overlaps}.</div>}
    </>
  );
}

function services(cluster: Cluster) {
  const missing = cluster.missing?.filter((m) => !m.homeOnly) ?? [];
  return (
    <>
      <Badge tone={missing.length > 0 ? "warn" : "good"}>
        {count(cluster.services)} of {count(cluster.services + missing.length)}
      </Badge>
      {missing.slice(0, shownMissing).map(({ service, why }) => (
        <div class="soft" key={service}>
          {service}: {why}
        </div>
      ))}
      {missing.length > shownMissing && <div class="soft">and {count(missing.length - shownMissing)} more</div>}
    </>
  );
}

const columns: Column<Cluster>[] = [
  {
    title: "Cluster",
    cell: (c) => (
      <>
        <strong class="whole">{c.name}</strong> {c.home && <Tags words={["primary"]} />}
      </>
    ),
  },
  { title: "Traffic", cell: traffic },
  { title: "Health", cell: health },
  { title: "Services", cell: services },
  { title: "Endpoints", number: true, cell: (c) => count(c.endpoints) },
];

/** The card of the overview that shows what `headgate clusters` prints. */
export function Clusters() {
  const { data, error } = useLive("GET /clusters");
  const shifted = data?.shifted && (
    <span class="soft">
      shifted <Since time={data.shifted} />
    </span>
  );
  return (
    <>
      <Failure error={error} />
      {data?.hosts
        ?.filter((host) => host.error)
        .map((host) => (
          <Notice tone="bad" key={host.name}>
            {host.name} does not use the same traffic shares for the clusters: {host.error}
          </Notice>
        ))}
      <Card title="Clusters" aside={shifted}>
        <Table rows={data?.clusters} columns={columns} id={(c) => c.name} empty="No cluster is known yet." />
      </Card>
    </>
  );
}
