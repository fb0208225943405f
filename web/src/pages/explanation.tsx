import { useLive } from "../api";
import type { ExplainCertificate, ExplainExplanation, ExplainProfile } from "../api.gen";
import { count, fullName, plural, utcDay } from "../format";
import { linkTo } from "../location";
import { Badge, Card, Message, Notice, type Parent, type Tone } from "../parts/basics";
import { Checks, Policies } from "../parts/checks";
import { Failures } from "../parts/failures";
import { Problems } from "../parts/problems";
import { PodState } from "./services";

/** Only a password is sure to come in Authorization. Other checks may accept a cookie or another header. */
function lacksPassword({ untested, request }: ExplainExplanation): boolean {
  const onlyPassword = untested?.every((kind) => kind === "password") ?? false;
  return onlyPassword && !request.header?.some((line) => /^authorization:/i.test(line));
}

function certificateFault({ certificate }: ExplainExplanation): string | undefined {
  if (certificate?.expired) return "has expired";
  if (certificate?.notYetValid) return "is not valid yet";
  return certificate && !certificate.fits ? "is not valid for this host" : undefined;
}

function verdict(e: ExplainExplanation): string {
  let text = response(e);
  if (e.outcome !== "error" && e.untested) {
    const first = lacksPassword(e)
      ? "401: a password is required. With the right one"
      : "The client must authenticate, which was not tested. If it does";
    text = `${first}: ${text}`;
  }
  const fault = certificateFault(e);
  return fault ? `Clients reject the certificate, because it ${fault}. If they ignore that: ${text}` : text;
}

/** The daemon words its hints for the command line. */
const forThisPage = (text: string) => text.replaceAll("--client", "the field “Client address”");

function response(e: ExplainExplanation): string {
  switch (e.outcome) {
    case "backend":
      return `Routed to ${e.upstream?.id}.`;
    case "redirect":
      return `${e.status}: redirect to ${e.location}`;
    case "answer":
      return `${e.status}: the gateway answers.`;
    default:
      return `${e.status ?? "No answer"}${e.cause ? ` ${e.cause}` : ""}: ${e.why}`;
  }
}

/** A request that is routed correctly can still fail at the pods, which explain does not contact. */
function toneOf(e: ExplainExplanation): Tone {
  if (e.outcome === "error" || certificateFault(e) || lacksPassword(e)) return "bad";
  if (e.untested) return "warn";
  return e.upstream?.troubled?.length || e.failures?.some((f) => f.class !== "routine") ? "warn" : "good";
}

function Step({ name, children }: Parent & { name: string }) {
  return (
    <li>
      <h3 class="soft">{name}</h3>
      {children}
    </li>
  );
}

function Handshake({ certificate: c }: { certificate: ExplainCertificate }) {
  return (
    <Step name="Certificate">
      <a href={linkTo("certificates", { q: c.id })}>{c.id}</a> until {utcDay(c.notAfter)} {c.expired && <Badge tone="bad">expired</Badge>}{" "}
      {c.notYetValid && <Badge tone="bad">not valid yet</Badge>} {!c.fits && <Badge tone="bad">not valid for this host</Badge>}
    </Step>
  );
}

const shownPods = 10;

function Pods({ upstream }: { upstream: string }) {
  const pods = useLive("GET /pods", { query: { upstream, limit: shownPods } }).data?.pods;
  if (!pods) return null;
  return (
    <>
      {pods.items.map((pod) => (
        <p key={pod.address}>
          <strong>{pod.name}</strong> {pod.address} <PodState pod={pod} />
        </p>
      ))}
      {pods.total > shownPods && <p class="soft">and {count(pods.total - shownPods)} more</p>}
    </>
  );
}

function limits(profile: ExplainProfile): string {
  const { maxBodyBytes, tries = 3, connectMs = 5000, sendMs = 60000, readMs = 60000 } = profile;
  return [
    maxBodyBytes ? `bodies up to ${count(maxBodyBytes)} bytes` : "bodies of any size",
    `connect ${connectMs / 1000} s, send ${sendMs / 1000} s, read ${readMs / 1000} s`,
    plural(tries, "attempt"),
    `request buffering ${profile.streamsRequests ? "off" : "on"}`,
    `response buffering ${profile.buffersResponses ? "on" : "off"}`,
  ].join("; ");
}

export function Explanation({ explanation: e }: { explanation: ExplainExplanation }) {
  const { request, host, match, source, sent, upstream } = e;
  return (
    <>
      <Notice tone={toneOf(e)}>
        <strong>
          <Message text={forThisPage(verdict(e))} />
        </strong>
        {e.hints?.map((hint) => (
          <Message key={hint} text={`\n${forThisPage(hint)}`} />
        ))}
      </Notice>
      <Failures failures={e.failures} />
      <Card title="How the request is routed">
        <ol class="steps">
          <Step name="Request">
            <code>
              {request.method} {request.url}
            </code>{" "}
            from {request.client}
          </Step>
          {e.listener && <Step name="Listener">{e.listener}</Step>}
          {e.gateway && (
            <Step name="Gateway">
              <a href={linkTo("gateways/one", { name: e.gateway.name })}>{e.gateway.name}</a>, listener {e.gateway.listener}
              {e.gateway.listenerSet && ` of ListenerSet ${e.gateway.listenerSet}`}
            </Step>
          )}
          {e.stream && (
            <Step name="Source">
              {e.stream.kind} <a href={linkTo("services/tcp-udp", { q: `${e.stream.namespace}/${e.stream.name}` })}>{fullName(e.stream)}</a>
            </Step>
          )}
          {e.certificate && <Handshake certificate={e.certificate} />}
          {host && (
            <Step name="Hostname">
              <a href={linkTo("routes", { q: host.name })}>{host.name || "(any host)"}</a>
            </Step>
          )}
          {match && (
            <Step name="Rule">
              {match.type} <code>{match.path}</code> matches <code>{request.path}</code>
              {match.when && `, with ${match.when}`}
              {source && (
                <p class="soft">
                  {source.kind} {source.namespace}/{source.name} {source.origin} {source.rule}
                </p>
              )}
            </Step>
          )}
          {e.policies && (
            <Step name="Policies">
              <Policies names={e.policies} />
            </Step>
          )}
          {e.checks && (
            <Step name="Access control">
              <Checks checks={e.checks} />
            </Step>
          )}
          {e.filters?.map((filter) => (
            <Step key={filter} name="Filter">
              {filter}
            </Step>
          ))}
          {e.profile && <Step name="Limits">{limits(e.profile)}</Step>}
          {upstream && (
            <Step name="Service">
              <a href={linkTo("services/pods", { upstream: upstream.id })}>{upstream.id}</a>{" "}
              <span class="soft">
                {plural(upstream.peers?.length ?? 0, "pod")} {upstream.algorithm}
              </span>
              {upstream.among && <p class="soft">one of {upstream.among.join(", ")}, by weight</p>}
              <Pods key={upstream.id} upstream={upstream.id} />
            </Step>
          )}
          {sent && (
            <Step name={sent.rewritten ? "Sent to the pod, rewritten" : "Sent to the pod"}>
              <code>
                {sent.method} {sent.uri}
              </code>{" "}
              <code>Host: {sent.host}</code>
            </Step>
          )}
          {e.outcome !== "backend" && (
            <Step name="Answer">
              {e.status} {e.reason} {e.location}
            </Step>
          )}
        </ol>
      </Card>
      <Problems problems={e.problems} />
    </>
  );
}
