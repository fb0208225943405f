import { useLive } from "../api";
import type { ClientsEntry, ClientsReport } from "../api.gen";
import { duration, latency, plural } from "../format";
import { linkWith } from "../location";
import { Card, Empty, Failure, Heading, Notice } from "../parts/basics";
import { Choice, type Column, Table, type View } from "../parts/table";

/** The shares are estimates, so a decimal would mean nothing. */
const wholePercent = (share: number) => `${Math.round(100 * share)}%`;

function List({ title, what, entries }: { title: string; what: string; entries: ClientsEntry[] | null }) {
  const columns: Column<ClientsEntry>[] = [
    { title: what, cell: (entry) => <span class="anywhere">{entry.name}</span> },
    { title: "Requests", number: true, cell: (entry) => wholePercent(entry.requestShare) },
    { title: "Time at pods", number: true, cell: (entry) => wholePercent(entry.timeShare) },
  ];
  return (
    <Card title={title}>
      <Table rows={entries} columns={columns} id={(entry) => entry.name} empty={`No ${what.toLowerCase()} stands out.`} />
    </Card>
  );
}

function period({ windowSeconds, minutes }: ClientsReport): string {
  if (windowSeconds < 60 * minutes) return duration(1000 * windowSeconds);
  return minutes === 1 ? "minute" : plural(minutes, "minute");
}

function Lists({ report }: { report: ClientsReport }) {
  const counted = report.hosts?.filter((host) => !host.unavailable).map((host) => host.name) ?? [];
  if (counted.length === 0) return null;
  const scope = `in the last ${period(report)}, on ${counted.join(", ")}`;
  if (report.requests === 0) return <Empty>No finished requests {scope}.</Empty>;
  return (
    <>
      <p>
        About {plural(report.requests, "request")} and {latency(1000 * report.podSeconds)} at the pods {scope}.
      </p>
      <div class="columns pairs">
        <List title="Addresses" what="Address" entries={report.addresses} />
        <List title="Networks" what="Network" entries={report.networks} />
      </div>
      <div class="columns pairs">
        <List title="User agents" what="User agent" entries={report.userAgents} />
        <List title="Paths" what="Path" entries={report.paths} />
      </div>
      <p class="soft">
        The figures are estimated from samples. The lists show shares of at least 2%.
        {!report.wholePaths && " A viewer sees only the first segment of each path."}
      </p>
    </>
  );
}

export function Clients({ params }: View) {
  const { route, service, by, host } = params;
  const { data, error } = useLive("GET /clients", { query: { route, service, by, host, minutes: Number(params.minutes) } });
  const chosen = [route, service && `Service ${service}`].filter(Boolean).join(", ");
  return (
    <>
      <Heading title={chosen ? `Clients of ${chosen}` : "Clients"}>
        {(chosen || host) && <a href={linkWith({ route: "", service: "", host: "" })}>All clients</a>}
        <Choice params={params} name="minutes" options={{ "": "Last minute", 10: "Last 10 minutes" }} />
        <Choice params={params} name="by" options={{ "": "By requests", time: "By time at the pods" }} />
      </Heading>
      <Failure error={error} />
      {data?.hosts?.map(
        ({ name, unavailable }) =>
          unavailable && (
            <Notice key={name} tone="warn">
              The requests of {name} are missing: {unavailable}
            </Notice>
          ),
      )}
      {data && <Lists report={data} />}
    </>
  );
}
