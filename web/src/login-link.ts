import { ApiError, logIn } from "./api";

/** Signs in if the page was opened by a link of `headgate dashboard`, and removes the link's code from the address. */
export async function redeemLink() {
  if (!location.pathname.endsWith("/login")) return;
  try {
    await logIn({ code: new URLSearchParams(location.search).get("code") ?? "" });
    history.replaceState(null, "", `./${location.hash}`);
  } catch (error) {
    // After any other failure, the code stays in the address, so that a reload tries it again.
    if (error instanceof ApiError && error.status === 401) history.replaceState(null, "", `./?login=expired${location.hash}`);
  }
}
