import { useLayoutEffect, useState } from "preact/hooks";
import { call, useTask } from "../api";
import type { DifferenceReport, ExplainExplanation } from "../api.gen";
import { parseRequest, type Question } from "../curl";
import { count } from "../format";
import { linkTo } from "../location";
import { Card, Failure, Heading, Moment, Notice } from "../parts/basics";
import { useIsAdmin } from "../parts/confirm";
import { Diff, whyReload } from "../parts/diff";
import { Problems } from "../parts/problems";
import type { View } from "../parts/table";
import { Explanation } from "./explanation";

export function Ask({ params }: View) {
  return (
    <>
      <Heading title="Ask">
        <span class="soft">Nothing is changed, and the pod gets no request.</span>
      </Heading>
      <div class="columns">
        <Explain params={params} />
        <WhatIf />
      </div>
    </>
  );
}

const quoted = (word: string) => `'${word.replaceAll("'", `'\\''`)}'`;
const isHost = (header: string) => /^host:/i.test(header);

/** Other headers than Host stay out of the link and the browser's history, because they may hold credentials. */
function requestForLink({ method = "GET", url = "", header }: Question): string {
  const host = header?.find(isHost);
  if (host) return `curl ${method === "GET" ? "" : `-X ${quoted(method)} `}-H ${quoted(host)} ${quoted(url)}`;
  return method === "GET" ? url : `${method} ${url}`;
}

async function explain(request: string, client: string, omittedBefore?: string) {
  const question = parseRequest(request);
  const answer = await call("POST /explain", { body: { ...question, client: client.trim() } });
  const names = question.header?.filter((line) => !isHost(line)).map((line) => line.split(":")[0]);
  const omitted = omittedBefore ?? (names?.length ? `the headers ${names.join(", ")}` : undefined);
  const link = linkTo("ask", { request: requestForLink(question), client, omitted });
  if (location.hash.startsWith(linkTo("ask"))) history.replaceState(null, "", link);
  return { explanation: answer, time: new Date().toISOString() };
}

function Explain({ params }: View) {
  const [request, setRequest] = useState("");
  const [client, setClient] = useState("");
  const [omitted, setOmitted] = useState<string>();
  const [{ busy, data, error }, start] = useTask<{ explanation: ExplainExplanation; time: string }>();
  useLayoutEffect(() => {
    const { request, client = "" } = params;
    if (!request) return;
    setRequest(request);
    setClient(client);
    setOmitted(params.omitted);
    start(() => explain(request, client, params.omitted));
  }, [params, start]);
  const submit = (event: Event) => {
    event.preventDefault();
    setOmitted(undefined);
    start(() => explain(request, client));
  };
  return (
    <div class="stack">
      <Card title="Where does this request go?">
        <form class="padded stack" onSubmit={submit}>
          <textarea
            aria-label="URL or curl command"
            rows={5}
            required
            spellcheck={false}
            autocapitalize="off"
            value={request}
            placeholder={"https://shop.example.com/cart\n\nor a curl command"}
            onInput={(event) => setRequest(event.currentTarget.value)}
            onKeyDown={(event) => event.key === "Enter" && !event.shiftKey && !request.endsWith("\\") && submit(event)}
          />
          <div class="row">
            <input
              class="grow"
              aria-label="Client address"
              placeholder="Client address (optional)"
              value={client}
              onInput={(event) => setClient(event.currentTarget.value)}
            />
            <button type="submit" class="primary" disabled={busy}>
              Explain
            </button>
          </div>
        </form>
      </Card>
      <Failure error={error} />
      {omitted && (
        <Notice tone="warn">The link leaves out {omitted}, so another rule may answer. Complete the request with curl's options.</Notice>
      )}
      {data && (
        <>
          <p class="soft">
            This answer is from <Moment time={data.time} />. Press Explain to renew it.
          </p>
          <Explanation explanation={data.explanation} />
        </>
      )}
    </div>
  );
}

function WhatIf() {
  const admin = useIsAdmin();
  const [manifests, setManifests] = useState("");
  const [{ busy, data, error }, start] = useTask<DifferenceReport>();
  const submit = (event: Event) => {
    event.preventDefault();
    start(() => call("POST /diff", { body: { manifests } }));
  };
  return (
    <div class="stack">
      <Card title="What if I applied this?">
        <form class="padded stack" onSubmit={submit}>
          <textarea
            aria-label="Manifests"
            rows={Math.max(5, manifests.split("\n", 18).length)}
            required
            spellcheck={false}
            autocapitalize="off"
            value={manifests}
            placeholder={"apiVersion: networking.k8s.io/v1\nkind: Ingress\n…"}
            onInput={(event) => setManifests(event.currentTarget.value)}
            onKeyDown={(event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && submit(event)}
          />
          <div class="row">
            <span class="grow soft">{admin ? "Objects replace those of the same name." : "Sign in as an admin to compare."}</span>
            <button type="submit" class="primary" disabled={busy || !admin}>
              {busy ? "Comparing…" : "Compare"}
            </button>
          </div>
        </form>
      </Card>
      <Failure error={error} />
      {data && <Report report={data} />}
    </div>
  );
}

const mostShown = 200;

function Report({ report: { pushes, reloads, problems, notes } }: { report: DifferenceReport }) {
  return (
    <>
      <Problems title="New errors and warnings" problems={problems.new?.slice(0, mostShown)} />
      {reloads?.map(({ reason, detail }) => (
        <Notice key={reason} tone="warn">
          nginx would reload: {whyReload(reason)}
          {detail && ` (${detail})`}.
        </Notice>
      ))}
      {!reloads?.length && (
        <Notice tone={problems.new?.length ? "idle" : "good"}>
          {pushes?.length ? "The change would be applied without a reload." : "Nothing would change."}
        </Notice>
      )}
      {notes?.map((note) => (
        <Notice key={note} tone="idle">
          {note}
        </Notice>
      ))}
      {!!pushes?.length && (
        <Card title="What would change">
          <Diff changes={pushes.slice(0, mostShown)} />
          {pushes.length > mostShown && <footer class="soft">and {count(pushes.length - mostShown)} more</footer>}
        </Card>
      )}
      <Problems title="Errors and warnings that would be solved" problems={problems.gone?.slice(0, mostShown)} />
    </>
  );
}
