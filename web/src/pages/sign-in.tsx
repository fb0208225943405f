import { useState } from "preact/hooks";
import { logIn, refresh, useTask } from "../api";
import { Card, Command, Failure, Notice } from "../parts/basics";
import { forgetView } from "../wanted-view";

export function SignIn() {
  const [token, setToken] = useState("");
  const [{ busy, error }, start] = useTask<void>();
  const submit = (event: Event) => {
    event.preventDefault();
    start(async () => {
      await logIn({ token: token.trim() });
      history.replaceState(null, "", location.pathname + location.hash);
      forgetView();
      refresh();
    });
  };
  return (
    <main class="stack narrow">
      <h1>Sign in to headgate</h1>
      {new URLSearchParams(location.search).get("login") === "expired" && (
        <Notice tone="warn">That link has been used, or has expired.</Notice>
      )}
      <Card title="With a link">
        <div class="padded stack">
          <p>Run this on the edge host, and open the link that it prints.</p>
          <div class="row">
            <Command text="headgate dashboard" />
          </div>
        </div>
      </Card>
      <Card title="With a token">
        <form class="padded row" onSubmit={submit}>
          <input
            class="grow"
            type="password"
            aria-label="Token"
            autocomplete="current-password"
            required
            value={token}
            onInput={(event) => setToken(event.currentTarget.value)}
          />
          <button type="submit" class="primary" disabled={busy}>
            Sign in
          </button>
        </form>
      </Card>
      <Failure error={error} />
    </main>
  );
}
