// A sign-in link usually opens in another tab, so the view that asked for the sign-in is passed on through the browser's storage.
const key = "wantedView";
const keptMs = 10 * 60_000;

function withStorage(use: (storage: Storage) => void) {
  try {
    use(localStorage);
  } catch {
    // A browser that blocks storage gets the overview.
  }
}

export const rememberView = () => withStorage((storage) => storage.setItem(key, `${Date.now()} ${location.hash}`));

export const forgetView = () => withStorage((storage) => storage.removeItem(key));

/** Opens the remembered view once, unless the address names a view. */
export function restoreView() {
  if (location.hash) return;
  withStorage((storage) => {
    const [time, hash] = storage.getItem(key)?.split(" ") ?? [];
    storage.removeItem(key);
    if (hash?.startsWith("#") && Date.now() - Number(time) < keptMs) history.replaceState(null, "", hash);
  });
}
