import { call } from "../api";
import type { AdminReconfiguration, OverviewVIP } from "../api.gen";
import { ConfirmButton } from "./confirm";

export function Drain({ host }: { host: string }) {
  return (
    <ConfirmButton
      label="Drain"
      question={`Drain ${host}?`}
      run={async () => (await call("POST /drain")).message}
      effect="Its VIPs move to other hosts without refusing a connection. Open connections continue through this host for a while."
    />
  );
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

export function Accept() {
  return (
    <ConfirmButton
      label="Accept"
      question="Confirm the mass deletion?"
      effect="The routes, endpoints and certificates that the source no longer lists stop being served at once. Accept only if they were removed on purpose."
      run={async () => ((await call("POST /accept")).held ? "The deletion is confirmed." : "There was no mass deletion to confirm.")}
    />
  );
}

function reloaded({ reload, restart, restartVIP, pending }: AdminReconfiguration): string {
  const line = (what: string, keys: string[] | null) => (keys?.length ? `${what}: ${keys.join(", ")}` : "");
  const lines = [
    line("In force now", reload),
    line("Needs `systemctl restart headgate`", restart),
    line("Needs `systemctl restart headgate-vip`", restartVIP),
    pending,
  ];
  return lines.filter(Boolean).join("\n") || "The configuration has not changed.";
}

export function Reload({ host }: { host: string }) {
  return (
    <ConfirmButton
      label="Reload"
      question={`Reload the configuration of ${host}?`}
      effect="The daemon reads its configuration file again. If the file has an error, nothing changes."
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
      choices={["debug", "info", "warn", "error"]}
      run={async (level) => `The log level is ${(await call("PUT /log-level", { body: { level } })).level}.`}
    />
  );
}
