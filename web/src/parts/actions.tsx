import { call } from "../api";
import type { AdminReconfiguration, OverviewOverview, OverviewVIP } from "../api.gen";
import { plural } from "../format";
import { ConfirmButton, type Outcome } from "./confirm";

function drainEffect({ host, hosts, vips }: OverviewOverview): string {
  const isTaker = (name: string) => name !== host && !hosts?.find((h) => h.name === name)?.drained;
  const stuck = vips?.filter((vip) => vip.owner === host && !vip.candidates?.some((c) => c.eligible && isTaker(c.host))) ?? [];
  if (stuck.length === 0) {
    return "Its VIPs move to other hosts without refusing a connection. Open connections continue through this host for a while.";
  }
  const names = stuck.map((vip) => vip.name).join(", ");
  return `${names} cannot be expected to move, because the other hosts are down, drained or not eligible. Stopping this host would cause an outage.`;
}

/** A drain also succeeds if VIPs stay because no other host can serve them. Only a host that is known to own none may be stopped. */
async function drain(): Promise<Outcome> {
  const { message = "Drained." } = await call("POST /drain");
  const self = (await call("GET /overview").catch(() => undefined))?.hosts?.[0];
  if (self?.openConnections) {
    return { text: `${message}\n${stillOpen(self.openConnections)}. The list of edge hosts shows when they have ended.`, tone: "warn" };
  }
  return { text: message, tone: self?.owns === 0 ? "good" : "warn" };
}

const stillOpen = (count: number) => `${plural(count, "connection")} ${count === 1 ? "is" : "are"} still open`;

export function Drain({ overview }: { overview: OverviewOverview }) {
  return <ConfirmButton label="Drain" question={`Drain ${overview.host}?`} run={drain} effect={drainEffect(overview)} />;
}

export function Undrain({ host }: { host: string }) {
  return (
    <ConfirmButton
      label="Undrain"
      question={`Undrain ${host}?`}
      effect="The host may own VIPs again."
      run={async () => (await call("POST /undrain")).message}
    />
  );
}

export function Move({ vip }: { vip: OverviewVIP }) {
  const hosts = vip.candidates?.filter((c) => c.eligible && c.host !== vip.owner).map((c) => c.host);
  if (vip.ecmp || !hosts?.length) return null;
  return (
    <ConfirmButton
      label="Move"
      question={`Move ${vip.name}?`}
      choices={hosts}
      effect="No connection is refused. The host that you choose keeps the VIP for as long as it can serve it."
      run={async (host) => (await call("POST /vips/{vip}/move", { id: vip.name, body: { host } })).message}
    />
  );
}

/** The hold can end while the dialog is open. A plain accept would then confirm something else, such as a switch to another cluster. */
async function acceptDeletion(): Promise<Outcome> {
  const { held } = await call("POST /accept", { query: { deletionOnly: true } });
  return held
    ? { text: "The deletion is confirmed.", tone: "good" }
    : { text: "No deletion is held back any more, so nothing was changed.", tone: "idle" };
}

export function Accept() {
  return (
    <ConfirmButton
      label="Accept"
      question="Confirm the mass deletion?"
      effect="The routes, endpoints and certificates that the source no longer lists stop being served at once. Accept only if they were removed on purpose."
      run={acceptDeletion}
    />
  );
}

function closedRoutes(verb: string, { closed = [], closedCount = 0 }: AdminReconfiguration): string {
  const more = closedCount > closed.length ? [`and ${closedCount - closed.length} more`] : [];
  return closedCount > 0 ? [`The reload ${verb} ${plural(closedCount, "route")}:`, ...closed, ...more].join("\n") : "";
}

async function previewReload(): Promise<Outcome | undefined> {
  const preview = await call("GET /reload");
  if (preview.missingPolicies) {
    const refusal = `The reload will be refused, because there is no EdgePolicy ${preview.missingPolicies.join(" or ")}.`;
    return { text: `${refusal}\n${closedRoutes("would otherwise close", preview)}`, tone: "warn" };
  }
  const text = closedRoutes("would close", preview);
  return text ? { text, tone: "warn" } : undefined;
}

function reloaded(result: AdminReconfiguration): Outcome {
  const { reload, restart, restartVIP, pending } = result;
  const line = (what: string, keys: string[] | null) => (keys?.length ? `${what}: ${keys.join(", ")}` : "");
  const warnings = [
    line("Needs `systemctl restart headgate`", restart),
    line("Needs `systemctl restart headgate-vip`", restartVIP),
    pending,
    closedRoutes("has closed", result),
  ].filter(Boolean);
  const text = [line("In force now", reload), ...warnings].filter(Boolean).join("\n");
  return { text: text || "The configuration has not changed.", tone: warnings.length > 0 ? "warn" : "good" };
}

export function Reload({ host }: { host: string }) {
  return (
    <ConfirmButton
      label="Reload"
      question={`Reload the configuration of ${host}?`}
      effect="The daemon reads its configuration file again. If the file has an error, nothing changes."
      preview={previewReload}
      run={async () => reloaded(await call("POST /reload"))}
    />
  );
}

export function LogLevel({ host }: { host: string }) {
  return (
    <ConfirmButton
      label="Set log level"
      question={`Set the log level of the daemon on ${host}?`}
      effect="The new level lasts until the next reload or restart."
      preview={async () => ({ text: `The present level is ${(await call("GET /log-level")).level}.`, tone: "idle" })}
      choices={["debug", "info", "warn", "error"]}
      run={async (level) => `The log level is ${(await call("PUT /log-level", { body: { level } })).level}.`}
    />
  );
}
