import { useLayoutEffect, useState } from "preact/hooks";

/** All that a page shows follows from the fragment, "#/routes?q=shop", so every view has a link. */
export interface Place {
  page: string;
  params: Partial<Record<string, string>>;
}

export type Params = Record<string, string | number | boolean | undefined>;

/** Leaves out what is empty, 0 or false. */
export function queryString(params: Params): string {
  const text = String(new URLSearchParams(Object.entries(params).flatMap(([name, value]) => (value ? [[name, String(value)]] : []))));
  return text && `?${text}`;
}

export const linkTo = (page: string, params: Params = {}) => `#/${page}${queryString(params)}`;

function here(): Place {
  const [, page = "", query] = /^#\/?([^?]*)(.*)/.exec(location.hash) ?? [];
  return { page, params: Object.fromEntries(new URLSearchParams(query)) };
}

/** Links to this page with some parameters changed. */
export const linkWith = (changes: Params) => linkTo(here().page, { ...here().params, ...changes });

/** Changes parameters without a new entry in the history. */
export function replaceParams(changes: Params) {
  history.replaceState(null, "", linkWith(changes));
  dispatchEvent(new HashChangeEvent("hashchange"));
}

export function usePlace(): Place {
  const [place, setPlace] = useState(here);
  useLayoutEffect(() => {
    const follow = () => setPlace(here());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return place;
}

/** The browser restores the position after Back at once, while a list is still empty. So the position is saved in the history. */
export function rememberScrolling() {
  addEventListener("click", () => history.replaceState({ scrollY }, ""), { capture: true });
}

export function useRestoredScrolling(hasContent: boolean) {
  useLayoutEffect(() => {
    if (hasContent && history.state?.scrollY) scrollTo(0, history.state.scrollY);
  }, [hasContent]);
}
