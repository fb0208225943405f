import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { call, refresh, useLive, useTask } from "./api";
import type { OverviewOverview } from "./api.gen";
import icon from "./icon.svg";
import { Keys, useKeys } from "./keys";
import { linkTo, replaceParams, usePlace } from "./location";
import { Page, sections } from "./pages";
import { SignIn } from "./pages/sign-in";
import { Badge, Failure, Moment, Notice } from "./parts/basics";
import { ConfirmProvider } from "./parts/confirm";
import { toggleTheme } from "./theme";
import { rememberView } from "./wanted-view";

export function App() {
  const { page, params } = usePlace();
  const { data, error, status } = useLive("GET /overview", page === "" && params.host ? { query: { host: params.host } } : {});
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
  return <Frame overview={data} error={error} away={status === 0} />;
}

function Frame({ overview, error, away }: { overview: OverviewOverview | undefined; error: string | undefined; away: boolean }) {
  const place = usePlace();
  const session = useLive("GET /session").data;
  const [help, setHelp] = useState(false);
  const [signOut, startSignOut] = useTask<unknown>();
  useKeys(setHelp);
  useReloadAfterUpgrade(overview?.version);

  const section = sections.find(({ page }) => page === place.page.split("/")[0]);
  const open = (overview?.attention?.length ?? 0) + (overview?.moreAttention ?? 0);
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
          {away ? <Badge tone="bad">offline</Badge> : overview && <Badge tone="good">live</Badge>}
          <button type="button" onClick={toggleTheme}>
            Theme
          </button>
          <button type="button" class="wide" onClick={() => setHelp(true)}>
            Shortcuts
          </button>
          <button
            type="button"
            title={session && `${session.name}, ${session.role}`}
            onClick={() => startSignOut(() => call("DELETE /session")).then(refresh)}
          >
            Sign out
          </button>
        </div>
      </header>
      <main class={away ? "stack stale" : "stack"}>
        <Failure
          error={signOut.error && `You are still signed in. ${signOut.error} Sign out again later, or delete this site's cookies.`}
        />
        <Failure error={error} />
        {place.params.unknownHost && (
          <Notice tone="warn">The group has no traffic statistics of a host named “{place.params.unknownHost}”.</Notice>
        )}
        {away ? <DaemonAway since={overview?.time} /> : overview && <SourceAway source={overview.source} />}
        <Page {...place} overview={overview} away={away} />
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

function DaemonAway({ since }: { since: string | undefined }) {
  return (
    <Notice tone="bad">
      <strong>The daemon does not answer.</strong>{" "}
      {since && (
        <>
          This page shows the data from <Moment time={since} />, and keeps trying to reconnect.{" "}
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
