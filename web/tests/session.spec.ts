import { once } from "node:events";
import { createServer, get, type IncomingHttpHeaders } from "node:http";
import { expect } from "@playwright/test";
import { card, hurry, test } from "./fixtures";

/** Asks the daemon who is calling, as a program on the host can with any headers. */
const askWith = (url: string, headers: IncomingHttpHeaders) =>
  new Promise<number | undefined>((resolve, reject) => {
    get(`${url}api/v1/session`, { headers, agent: false }, (response) => resolve(response.resume().statusCode)).on("error", reject);
  });

test("a session serves all tabs of the dashboard, and no other port or origin", async ({ page, context, gateway }) => {
  gateway.configure({ dashboard: { url: "https://edge1.example.com" } });
  await gateway.start();
  await gateway.signIn(page);
  const own = new URL(gateway.url);
  const secret = (await page.evaluate(() => localStorage.getItem("session"))) ?? "";
  const tab = await context.newPage();

  await test.step("a reload and a new tab stay signed in, and the code leaves the address", async () => {
    await expect(page).toHaveURL(gateway.url);
    await page.reload();
    await expect(card(page, "Edge hosts")).toBeVisible();
    expect((await tab.goto(`${gateway.url}api/v1/openapi.json`))?.status()).toBe(200);
    await tab.goto(gateway.url);
    await expect(card(tab, "Edge hosts")).toBeVisible();
  });

  await test.step("a server on another port gets nothing that it can replay, and its page cannot call the API", async () => {
    const received: IncomingHttpHeaders[] = [];
    const server = createServer((request, response) => {
      received.push(request.headers);
      response.writeHead(200, { "content-type": "text/html", connection: "close" }).end("<title>Other</title>");
    });
    await once(server.listen(9090, own.hostname), "listening");
    const other = await context.newPage();
    await other.goto(`http://${own.hostname}:9090/`);
    await other.evaluate(async () => (await fetch("/api/v1/query")).status);
    const readOverview = (url: string) => fetch(`${url}api/v1/overview`, { credentials: "include" }).then(() => "read", String);
    expect(await other.evaluate(readOverview, gateway.url)).toContain("Failed to fetch");
    expect(await other.evaluate(() => localStorage.length)).toBe(0);
    await other.close();
    server.close();

    expect(received.length).toBeGreaterThanOrEqual(2);
    expect(JSON.stringify(received)).not.toContain(secret);
    for (const headers of received) {
      expect(headers.cookie).toBeUndefined();
      expect(await askWith(gateway.url, { ...headers, host: own.host, origin: own.origin, "sec-fetch-site": "same-origin" })).toBe(401);
    }
  });

  await test.step("the secret itself is not valid under the published name", async () => {
    expect(await askWith(gateway.url, { "x-headgate-session": secret })).toBe(200);
    expect(await askWith(gateway.url, { "x-headgate-session": secret, host: "edge1.example.com" })).toBe(401);
  });

  await test.step("a sign-out and a sign-in reach the other tab", async () => {
    await tab.getByRole("button", { name: "Sign out" }).click();
    await expect(tab.getByRole("main")).toContainText("Sign in to headgate");
    expect(await askWith(gateway.url, { "x-headgate-session": secret })).toBe(401);
    await hurry(page);
    await expect(page.getByRole("main")).toContainText("Sign in to headgate");
    await gateway.signIn(tab);
    await hurry(page);
    await expect(card(page, "Edge hosts")).toBeVisible();
  });
});
