import type { DifferenceChange } from "../api.gen";
import type { Tone } from "./basics";

const tones: Record<string, Tone> = { "+": "good", "-": "bad", "~": "warn" };

const reloadReasons: Record<string, string> = {
  "first-start": "nginx was started, or its configuration was not known",
  "lua-version": "this version of headgate has different Lua files",
  listener: "an address to listen on changed",
  "new-profile": "a route needs settings that nginx.conf did not have",
  "new-identity": "the TLS settings for connections to a Service port are new",
  "host-tls": "the client CAs or ciphers of a hostname changed",
  "log-phase": "a feature needs nginx's log phase, which runs after each request",
  "global-setting": "a setting of the whole proxy changed",
  resize: "the state needs more shared memory",
};

export const whyReload = (reason: string) => reloadReasons[reason] ?? reason;

const kindLabels: Record<string, string> = { host: "hostname", "certificate of host": "certificate of hostname", upstream: "Service port" };

export const kindLabel = (kind: string) => kindLabels[kind] ?? kind;

export function Diff({ changes }: { changes: DifferenceChange[] | null }) {
  return (
    <ul class="list">
      {changes?.map((change) => (
        <li key={`${change.kind} ${change.name}`}>
          <span class="soft">{change.action}</span>
          <div>
            <p>
              {kindLabel(change.kind)} <strong>{change.name}</strong>
            </p>
            <div class="diff">
              {change.details?.map((line) => (
                <div key={line} class={tones[line.charAt(0)] ?? "idle"}>
                  {line}
                </div>
              ))}
            </div>
          </div>
        </li>
      ))}
    </ul>
  );
}
