import { useLive } from "../api";
import type { RoutesRoute } from "../api.gen";
import { plural, rate } from "../format";
import { linkTo } from "../location";
import { Badge, Card, Fact, Failure, Heading, State, Tags } from "../parts/basics";
import { Checks, Policies } from "../parts/checks";
import { Failures } from "../parts/failures";
import { figureColumns } from "../parts/figures";
import { Level, Problem, Problems } from "../parts/problems";
import { Queues, serviceOf } from "../parts/queues";
import { Choice, type Column, counted, PagedTable, paging, Search, type View } from "../parts/table";

const anyHost = "(any host)";
const figures = figureColumns((route: RoutesRoute) => route.traffic);

function Name({ route }: { route: RoutesRoute }) {
  const { host, type, path, listener, when, object } = route;
  return (
    <>
      <a href={linkTo("routes/one", { host, class: route.class, type, path, listener, when, object: listener && object })}>
        {host || anyHost}
        <strong>{path}</strong>
      </a>{" "}
      {type !== "prefix" && <Tags words={[type]} />}
      {route.class && <p class="soft">in class {route.class}</p>}
      {listener && (
        <p class="soft">
          {when && `${when}, `}on {listener}
        </p>
      )}
    </>
  );
}

const state = ({ verdict, problems, cause }: RoutesRoute) => (
  <span title={problems?.find((p) => p.reason === cause)?.message}>
    <State verdict={verdict} />
  </span>
);

const failure = ({ invalid, partly }: RoutesRoute) => `answers ${invalid ? 500 : 503}${partly ? " in part" : ""}`;

function Backends({ route }: { route: RoutesRoute }) {
  return (
    <>
      {route.backends?.map(({ upstream, peers, canary, weight }) => (
        <div key={upstream}>
          <a href={linkTo("services/pods", { upstream })}>{upstream}</a>{" "}
          <span class="soft">
            {plural(peers, "pod")}
            {weight !== undefined && `, weight ${weight}`}
            {canary && `, canary, ${rate(canary.rate)} req/s`}
          </span>
        </div>
      ))}
      {route.unavailable && (
        <div title={route.unavailable}>
          <Badge tone="bad">{failure(route)}</Badge>
        </div>
      )}
    </>
  );
}

const columns: Column<RoutesRoute>[] = [
  { title: "Hostname and path", cell: (route) => <Name route={route} /> },
  { title: "State", cell: state },
  {
    title: "Source",
    cell: (route) => (
      <>
        <span class="soft">{route.kind}</span> {route.object}
        {route.policies && (
          <p class="soft">
            with <Policies names={route.policies} />
          </p>
        )}
      </>
    ),
  },
  { title: "Filters", cell: (route) => <Tags words={route.features} /> },
  { title: "Service ports", cell: (route) => <Backends route={route} /> },
  ...figures,
];

export function Routes({ params }: View) {
  const troubled = params.show === "troubled";
  const { data, error } = useLive("GET /routes", { query: { ...paging(params), sort: params.sort, troubled } });
  const empty = troubled ? (
    "No route has an error or a warning."
  ) : (
    <>
      There are no routes yet. Create an Ingress or an HTTPRoute, or run <code>headgate apply -f FILE</code>.
    </>
  );
  return (
    <>
      <Heading title={counted("Routes", data?.total)}>
        <a href={linkTo("routes/problems")}>Errors and warnings of all objects</a>
      </Heading>
      <div class="row">
        <Search params={params} hint="Hostname, path, object, Service, policy or filter" />
        <Choice params={params} name="show" options={{ "": "All routes", troubled: "With errors or warnings" }} />
        <Choice
          params={params}
          name="sort"
          options={{ "": "By name", rate: "Busiest first", errors: "Failing first", p99: "Slowest first" }}
        />
      </div>
      <Failure error={error} />
      <Card>
        <PagedTable
          page={data}
          params={params}
          columns={columns}
          id={(r) => [r.host, r.class, r.listener, r.type, r.path, r.when, r.object, r.rule].join(" ")}
          empty={empty}
        />
      </Card>
    </>
  );
}

/** A URL that the route is likely to match. */
function exampleUrl({ tls, host, port, type, path }: RoutesRoute): string {
  const literal = type === "regex" ? path.replace(/^\^|[\\([.*+?|$].*/g, "") : path;
  return `${tls ? "https" : "http"}://${host.replace("*", "any") || "any.invalid"}${port ? `:${port}` : ""}${encodeURI(literal)}`;
}

/** A canary belongs to another object, and the hostname alone covers both. */
function linkToClients({ host, object, backends }: RoutesRoute): string {
  if (backends?.some((backend) => backend.canary)) return linkTo("clients", { route: host || "*" });
  return linkTo("clients", {
    route: `${host || "*"} ${object}`,
    service: backends?.length === 1 && serviceOf(backends[0]?.upstream ?? ""),
  });
}

export function Route({ params }: View) {
  const { host, type, path, listener, when, object } = params;
  const { data, error } = useLive("GET /route", { query: { host, class: params.class, type, path, listener, when, object } });
  if (!data) return <Failure error={error} />;
  const { route, certificate, checks, settings, failures, queues } = data;
  return (
    <>
      <Heading title={(route.host || anyHost) + route.path}>
        <a href={linkTo("ask", { request: exampleUrl(route), omitted: route.when && `the route's conditions (${route.when})` })}>
          Explain a request
        </a>
        ·<a href={linkToClients(route)}>Busiest clients</a>·<a href={linkTo("changes", { q: route.host })}>Changes of this host</a>
      </Heading>
      <Failure error={route.unavailable && `This route ${failure(route)}: ${route.unavailable}`} />
      <Queues queues={queues} />
      <Failures failures={failures} />
      <Problems problems={route.problems} />
      <div class="columns">
        <Card title="Route">
          <dl class="facts padded">
            <Fact name="State">{state(route)}</Fact>
            <Fact name="Match">
              {route.type} <code>{route.path}</code> {route.when}
            </Fact>
            <Fact name="Class">{route.class}</Fact>
            <Fact name="Listener">{route.listener}</Fact>
            <Fact name="Source">
              {route.kind} <a href={linkTo("routes", { q: route.object })}>{route.object}</a> {route.rule}
            </Fact>
            <Fact name="Policies">{route.policies && <Policies names={route.policies} />}</Fact>
            <Fact name="Access control">{checks && <Checks checks={checks} />}</Fact>
            <Fact name="Filters">{route.features && <Tags words={route.features} />}</Fact>
            <Fact name="Service ports">
              <Backends route={route} />
            </Fact>
            <Fact name="Certificate">{certificate && <a href={linkTo("certificates", { q: certificate })}>{certificate}</a>}</Fact>
          </dl>
        </Card>
        <Card title="Traffic of the last half minute">
          <dl class="facts padded">
            {figures.map(({ title, cell }) => (
              <Fact key={title} name={title}>
                {cell(route)}
              </Fact>
            ))}
          </dl>
          <footer class="soft">Paths of one host and object that lead to the same Service port are counted together.</footer>
        </Card>
      </div>
      {settings && (
        <Card title="Settings">
          <dl class="facts padded">
            {settings.map(({ name, value }) => (
              <Fact key={name + value} name={name}>
                <code>{value}</code>
              </Fact>
            ))}
          </dl>
        </Card>
      )}
    </>
  );
}

/** Also shows the objects that are so broken that they have no route. */
export function AllProblems({ params }: View) {
  const { data, error } = useLive("GET /problems", { query: paging(params) });
  return (
    <>
      <Heading title={counted("Errors and warnings", data?.total)} />
      <Search params={params} hint="Object or message" />
      <Failure error={error} />
      <Card>
        <PagedTable
          page={data}
          params={params}
          id={(p) => JSON.stringify(p)}
          empty="No object has an error or a warning."
          columns={[
            { title: "Level", cell: (p) => <Level problem={p} /> },
            { title: "Cause", cell: (p) => <Problem problem={p} /> },
          ]}
        />
      </Card>
    </>
  );
}
