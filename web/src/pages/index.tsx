import type { FunctionComponent } from "preact";
import type { OverviewOverview } from "../api.gen";
import type { Place } from "../location";
import { Empty } from "../parts/basics";
import type { View } from "../parts/table";
import { Ask } from "./ask";
import { Certificates } from "./certificates";
import { Audit, Change, Changes } from "./changes";
import { Clients } from "./clients";
import { Gateways, OneGateway } from "./gateways";
import { Overview } from "./overview";
import { AllProblems, Route, Routes } from "./routes";
import { Pods, Services } from "./services";
import { Streams } from "./streams";
import { Vips } from "./vips";

/** The entries of the menu. */
export const sections = [
  { page: "", title: "Overview" },
  { page: "routes", title: "Routes" },
  { page: "gateways", title: "Gateways" },
  { page: "services", title: "Services" },
  { page: "certificates", title: "Certificates" },
  { page: "vips", title: "VIPs" },
  { page: "changes", title: "Changes" },
  { page: "ask", title: "Ask" },
  { page: "clients", title: "Clients" },
];

const views = new Map<string, FunctionComponent<View>>([
  ["routes", Routes],
  ["routes/one", Route],
  ["routes/problems", AllProblems],
  ["gateways", Gateways],
  ["gateways/one", OneGateway],
  ["services", Services],
  ["services/pods", Pods],
  ["services/tcp-udp", Streams],
  ["certificates", Certificates],
  ["vips", Vips],
  ["changes", Changes],
  ["changes/one", Change],
  ["changes/steering", Audit],
  ["ask", Ask],
  ["clients", Clients],
]);

export function Page({ page, params, overview, stale }: Place & { overview: OverviewOverview | undefined; stale: boolean }) {
  if (page === "") return overview ? <Overview overview={overview} stale={stale} /> : null;
  const Content = views.get(page);
  return Content ? <Content params={params} /> : <Empty>There is no such page.</Empty>;
}
