import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { logOut, refresh, useLive, useTask } from "./api";
import type { OverviewOverview } from "./api.gen";
import icon from "./icon.svg";
import { Keys, useKeys } from "./keys";
import { linkTo, replaceParams, usePlace } from "./location";
import { Page, sections } from "./pages";
import { SignIn } from "./pages/sign-in";
import { Badge, Failure, Moment, Notice, Tags } from "./parts/basics";
import { ConfirmProvider } from "./parts/confirm";
import { toggleTheme } from "./theme";
import { rememberView } from "./wanted-view";

export function App() {
  const { page, params } = usePlace();
  const { data, error, status, waiting } = useLive("GET /overview", page === "" && params.host ? { query: { host: params.host } } : {});
  const hadSession = useRef(false);
  hadSession.current ||= status === 200;
  useLayoutEffect(() => {
    if (status === 401 && !hadSession.current && page) rememberView();
  }, [status, page]);
  // The daemon refuses a host that is not in its group, and the link should still lead to the overview.
  useLayoutEffect(() => {
    if (status === 400 && page === "" && params.host) replaceParams({ host: undefined, unknownHost: params.host });
  }, [status, page, params.host]);
  if (status === 401) return <SignIn />;
  return <Frame overview={data} error={error} away={status === 0} waiting={!!waiting} />;
}

interface Daemon {
  overview: OverviewOverview | undefined;
  error: string | undefined;
  away: boolean;
  waiting: boolean;
}

function Connection({ overview, away, waiting }: Omit<Daemon, "error">) {
  if (away) return <Badge tone="bad">offline</Badge>;
  if (waiting) return <Badge tone="warn">waiting for the daemon</Badge>;
  return overview ? <Badge tone="good">live</Badge> : null;
}

function Frame({ overview, error, away, waiting }: Daemon) {
  const place = usePlace();
  const session = useLive("GET /session").data;
  const [help, setHelp] = useState(false);
  const [signOut, startSignOut] = useTask<unknown>();
  useKeys(setHelp);
  useReloadAfterUpgrade(overview?.version);

  const section = sections.find(({ page }) => page === place.page.split("/")[0]);
  const open = (overview?.attention?.length ?? 0) + (overview?.moreAttention ?? 0);
  const stale = away || waiting;
  const mark = away ? "(offline) " : open > 0 ? `(${open}) ` : "";
  const title = `${mark}${section?.title ?? "Not found"} · ${overview?.host ?? "headgate"}`;
  useLayoutEffect(() => {
    document.title = title;
  }, [title]);

  return (
    <ConfirmProvider allowed={session?.role === "admin"}>
      <header class="top">
        <div class="brand">
          <img src={icon} alt="" />
          <strong class="wide">headgate</strong>
          <span class="soft">{overview?.host}</span>
        </div>
        <nav>
          {sections.map((s) => (
            <a key={s.page} href={linkTo(s.page)} aria-current={s === section ? "page" : undefined}>
              {s.title}
            </a>
          ))}
        </nav>
        <div class="row">
          <Connection overview={overview} away={away} waiting={waiting} />
          <Tags words={session && [session.role]} />
          <button type="button" onClick={toggleTheme}>
            Theme
          </button>
          <button type="button" class="wide" onClick={() => setHelp(true)}>
            Shortcuts
          </button>
          <button type="button" title={session && `${session.name}, ${session.role}`} onClick={() => startSignOut(logOut).then(refresh)}>
            Sign out
          </button>
        </div>
      </header>
      <main class={stale ? "stack stale" : "stack"}>
        <Failure error={signOut.error && `You are still signed in. ${signOut.error} Sign out again later, or delete this site's data.`} />
        <Failure error={error} />
        {session && <UsedLink role={session.role} />}
        {place.params.unknownHost && (
          <Notice tone="warn">The group has no traffic statistics of a host named “{place.params.unknownHost}”.</Notice>
        )}
        {away ? <DaemonAway since={overview?.time} /> : overview && <SourceAway source={overview.source} />}
        {overview && showsRequests(place.page) && <OnlyThisHost overview={overview} />}
        <Page {...place} overview={overview} stale={stale} />
      </main>
      {help && <Keys onClose={() => setHelp(false)} />}
    </ConfirmProvider>
  );
}

/** A page that stays open must not keep running the code of an older daemon. */
function useReloadAfterUpgrade(version: string | undefined) {
  const first = useRef(version);
  useLayoutEffect(() => {
    first.current ??= version;
    if (version && version !== first.current) location.reload();
  }, [version]);
}

/** A used link leaves an existing session as it is, which may have another role than the link. */
function UsedLink({ role }: { role: string }) {
  const [wasUsed] = useState(() => new URLSearchParams(location.search).get("login") === "expired");
  useLayoutEffect(() => {
    if (wasUsed) history.replaceState(null, "", location.pathname + location.hash);
  }, [wasUsed]);
  return wasUsed ? <Notice tone="warn">That link has been used, or has expired. You are still signed in as {role}.</Notice> : null;
}

const showsRequests = (page: string) => /^(routes|routes\/one|services.*|ask)$/.test(page);

/** Unlike the overview, the other pages do not ask the group. On a standby, they would look calm during any outage. */
function OnlyThisHost({ overview: { host, hosts, groupTraffic } }: { overview: OverviewOverview }) {
  const others = hosts?.filter((h) => !h.self) ?? [];
  const withRequests = others.filter(({ name }) => groupTraffic?.hosts?.some((h) => h.name === name && h.now.requests > 0));
  const active = (withRequests.length > 0 ? withRequests : others.filter((h) => h.owns > 0)).map((h) => h.name);
  if (active.length === 0) return null;
  const isStandby = !hosts?.some((h) => h.self && h.owns > 0);
  return (
    <Notice tone={isStandby ? "warn" : "idle"}>
      This page counts only the requests and failures of {host}. {isStandby ? "The traffic goes to" : "Traffic also goes to"}{" "}
      <strong>{active.join(", ")}</strong>. <a href={linkTo("")}>The overview</a> covers the whole group.
    </Notice>
  );
}

function DaemonAway({ since }: { since: string | undefined }) {
  return (
    <Notice tone="bad">
      <strong>The daemon does not answer.</strong>{" "}
      {since && (
        <>
          Its last answer was at <Moment time={since} />, and this page keeps trying to reconnect.{" "}
        </>
      )}
      nginx and the VIPs do not need the daemon. Check your connection or SSH tunnel, then <code>systemctl status headgate</code>.
    </Notice>
  );
}

function SourceAway({ source }: Pick<OverviewOverview, "source">) {
  if (source.healthy && source.synced) return null;
  const name = source.kind === "cluster" ? "The API server" : "The folder of manifests";
  return (
    <Notice tone="warn">
      <strong>
        {name}{" "}
        {source.synced ? (
          <>
            has been unreadable since <Moment time={source.since} />
          </>
        ) : (
          "has not been read since the daemon started"
        )}
        .
      </strong>{" "}
      The last good state is served, and shown here.
    </Notice>
  );
}
