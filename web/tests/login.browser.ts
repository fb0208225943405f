// `go test ./test/system/login` runs these, with two edge hosts, their VIP and a provider.
import { type APIRequestContext, expect, type Page, test } from "@playwright/test";

const wiki = "https://wiki.example.com";
const issuer = "https://192.0.2.200:9443";
const retireFirstHost = "http://127.0.0.1:7001/";

type Counts = Record<"logins" | "refreshes" | "reuses" | "revocations" | "logouts", number>;
const provider = async (request: APIRequestContext, data = {}): Promise<Counts> =>
  (await request.post(`${issuer}/control`, { data })).json();
const eventually = (check: () => Promise<void>) => expect(check).toPass({ timeout: 240_000, intervals: [250] });
const seen = async (page: Page) => JSON.parse(await page.locator("body").innerText());
const fetchStatus = (page: Page, times = 1) =>
  page.evaluate((length) => Promise.all(Array.from({ length }, async (_, at) => (await fetch(`/app/data?${at}`)).status)), times);

/** Opens a page of the wiki, which must lead to the provider's form. */
const begin = (page: Page, path: string) =>
  eventually(async () => {
    await page.goto(wiki + path);
    expect(page.url()).toContain(`${issuer}/login`);
  });

async function submit(page: Page, path: string) {
  await page.getByLabel("Username").fill("staff");
  await page.getByLabel("Password").fill("secret");
  await page.getByRole("button", { name: "Login" }).click();
  await page.waitForURL(wiki + path);
  expect(await seen(page)).toMatchObject({ Target: path, User: "staff@example.test", Cookie: "" });
}

async function login(page: Page) {
  await begin(page, "/app");
  await submit(page, "/app");
}

/** Waits until the session is due on every host. It lasts a second then; no request may come between. */
const expiry = (page: Page) => page.waitForTimeout(1100);

test.beforeEach(({ request }) => provider(request, { down: false, seconds: 3600 }));

test("two tabs log in at once, and one logs out", async ({ page, context, request }) => {
  const other = await context.newPage();
  await begin(page, "/app/one?a=1");
  await begin(other, "/app/two");
  await submit(page, "/app/one?a=1");
  await submit(other, "/app/two");
  expect((await context.cookies()).map((cookie) => cookie.path).sort()).toEqual(["/", "/.headgate/logout"]);

  const before = await provider(request);
  await page.goto(`${wiki}/.headgate/logout`);
  await expect(page.locator("body")).toHaveText("signed out successfully");
  expect(await provider(request)).toMatchObject({ logouts: before.logouts + 1, revocations: before.revocations + 1 });
  expect(await context.cookies()).toEqual([]);
  expect(await fetchStatus(other)).toEqual([401]);
});

test("six parallel requests at expiry refresh once; then the key rotates, and the provider goes down", async ({
  page,
  browser,
  request,
}) => {
  await provider(request, { seconds: 1 });
  await login(page);
  const refreshOnce = async (settings: object) => {
    await expiry(page);
    const before = await provider(request, settings);
    await eventually(async () => {
      expect(await fetchStatus(page, 6)).toEqual(Array(6).fill(200));
      expect((await provider(request)).refreshes).toBeGreaterThan(before.refreshes);
    });
    const after = await provider(request);
    expect(after.reuses).toBe(before.reuses);
    return after.refreshes - before.refreshes;
  };
  await refreshOnce({ key: 1 });

  await provider(request, { down: true });
  await expiry(page);
  expect(await fetchStatus(page, 6)).toEqual(Array(6).fill(200));
  const stranger = await (await browser.newContext()).newPage();
  await eventually(async () => expect((await stranger.goto(`${wiki}/app`))?.status()).toBe(503));
  expect(await fetchStatus(page)).toEqual([200]);

  expect(await refreshOnce({ down: false, seconds: 3600 })).toBe(1);
  await login(stranger);
});

test("the VIP moves in the middle of a login, and of a session", async ({ page, browser, request }) => {
  await provider(request, { seconds: 1 });
  const early = await (await browser.newContext()).newPage();
  await login(early);
  expect(await seen(early)).toMatchObject({ Edge: "192.0.2.1" });
  await begin(page, "/app/moved");

  const drained = await request.get(retireFirstHost, { timeout: 240_000 });
  expect(drained.ok(), await drained.text()).toBe(true);
  await submit(page, "/app/moved");
  expect(await seen(page)).toMatchObject({ Edge: "192.0.2.2" });

  await expiry(early);
  const before = await provider(request);
  await early.reload();
  expect(await seen(early)).toMatchObject({ Edge: "192.0.2.2", User: "staff@example.test" });
  expect(await provider(request)).toMatchObject({ logins: before.logins, reuses: before.reuses });
});
