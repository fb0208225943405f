import { renameSync, rmSync } from "node:fs";
import { expect } from "@playwright/test";
import { card, confirm, follow, hurry, issue, row, runFirstPod, test } from "./fixtures";
import { eventually } from "./gateway";
import { gatewayApi, ingress, manifests, secret, service } from "./manifests";

runFirstPod();

const users = { apiVersion: "v1", kind: "Secret", metadata: { name: "users", namespace: "shop" }, stringData: { auth: "ann:{PLAIN}open" } };
const password = { "auth-type": "basic", "auth-secret": "users" };
const byHeader = (value: string) => ({
  matches: [{ headers: [{ name: "X-Token", value }] }],
  backendRefs: [
    { name: "web", port: 80, weight: 1 },
    { name: "cart", port: 80, weight: 2 },
  ],
});

test("the views agree with what clients get", async ({ page, gateway }) => {
  const main = page.getByRole("main");
  const dialog = page.getByRole("dialog");
  const open = (place: string) => page.goto(`${gateway.url}#/${place}`);
  const ask = async (request: string) => {
    await open("ask");
    await page.getByLabel("URL or curl").fill(request);
    await page.keyboard.press("Enter");
  };
  const certificate = secret("shop", 2);
  const wildcard = ingress("any", { "/docs": "web" });
  for (const rule of wildcard.spec.rules) rule.host = "*.apps.example.com";
  gateway.write("manifests/secret.yaml", manifests([certificate]));
  gateway.write("manifests/extra.yaml", manifests([ingress("extra", { "/": "web" })]));
  gateway.write(
    "manifests/shop.yaml",
    manifests([
      ingress("shop", { "/": "web", "/a": "web", "/b": "web", "/cart": "cart" }, { secretName: "shop" }),
      ingress("quiet", { "/": "quiet", "/zero": "zero" }),
      ingress("staff", { "/": "web" }, { annotations: password }),
      ingress("portal", { "/": "web" }, { annotations: { "auth-url": "http://web.shop.svc.cluster.local/auth" } }),
      ingress("inside", { "/": "web" }, { annotations: { ...password, "whitelist-source-range": "10.0.0.0/8", satisfy: "any" } }),
      ingress("office", { "/": "web" }, { annotations: { "whitelist-source-range": "10.0.0.0/8" } }),
      ingress("late", { "/": "web" }, { secretName: "late" }),
      ingress("other", { "/": "web" }, { secretName: "named" }),
      wildcard,
      secret("late", -1),
      { ...secret("*", 80), metadata: { name: "named", namespace: "shop" } },
      users,
      gatewayApi("GatewayClass", "headgate", { controllerName: "headgate.io/ingress" }),
      gatewayApi("Gateway", "edge", { gatewayClassName: "headgate", listeners: [{ name: "http", port: 8090, protocol: "HTTP" }] }),
      gatewayApi("HTTPRoute", "store", {
        parentRefs: [{ name: "edge" }],
        hostnames: ["store.example.com"],
        rules: [byHeader("a"), byHeader("b")],
      }),
      ...service("web", [true]),
      ...service("cart", [true, false]),
      ...service("quiet", [false, false]),
      ...service("zero", []),
    ]),
  );
  await gateway.start();

  await test.step("a sign-in link leads to the view that was shared", async () => {
    await open("routes?q=quiet");
    await expect(main).toContainText("Sign in to headgate");
    await page.goto(JSON.parse(await gateway.command("dashboard", "-o", "json")).url);
    await expect(page.getByRole("searchbox")).toHaveValue("quiet");
  });

  await test.step("an explanation names the pods, and its headline is what the client gets", async () => {
    await ask("https://shop.example.com/cart");
    await expect(main.locator(".notice.good")).toHaveText("Routed to shop/cart/80.");
    await expect(card(page, "How the request is routed")).toContainText(/cart-2 127\.0\.1\.2\S* not ready/);
    await expect(card(page, "How the request is routed")).toContainText(/cart-1 127\.0\.1\.1\S* no recent success/);
    expect(await gateway.request("staff.example.com")).toBe(401);
    await ask("http://staff.example.com/");
    await expect(main.locator(".notice.bad")).toContainText(/^401/);
    await ask("curl -u ann:open http://staff.example.com/");
    await expect(main.locator(".notice.warn")).toContainText("must authenticate");
    await ask("http://portal.example.com/");
    await expect(card(page, "How the request is routed")).toContainText("shop/portal");
    await expect(main.locator(".notice.warn")).toContainText("must authenticate");
    await ask("https://late.example.com/");
    await expect(main.locator(".notice.bad")).toContainText(/^Clients reject the certificate, because it has expired/);
    await ask("http://office.example.com/");
    await expect(main.locator(".notice.bad")).toContainText("the field “Client address”");
    await open("ask?request=http://inside.example.com&client=192.0.2.7");
    await expect(main.locator(".notice.bad")).toContainText(/^401/);
    await open("ask?request=http://inside.example.com&client=10.0.0.7");
    await expect(main.locator(".notice.good")).toHaveText("Routed to shop/web/80.");
  });

  await test.step("a link keeps Host, and says which headers it leaves out", async () => {
    await ask("curl -H 'Host: extra.example.com' -H 'Cookie: s=private' http://127.0.0.1/posts/1");
    await expect(main).toContainText("Routed to shop/web/80");
    await page.reload();
    await expect(main).toContainText("Routed to shop/web/80");
    await expect(main).toContainText("The link leaves out the headers Cookie");
    expect(page.url()).not.toContain("private");
  });

  await test.step("searches find a URL, a name below a wildcard and a name in a certificate", async () => {
    await open(`routes?q=${encodeURIComponent("https://x.apps.example.com:8441/docs/1?page=2")}`);
    await expect(row(page, "")).toHaveText([/\*\.apps\.example\.com\/docs/]);
    await open("routes?q=shop.example.com/cart");
    await expect(row(page, "")).toHaveText([/shop\.example\.com\/cart/]);
    await open("routes?q=x.apps.example.com/docsx");
    await expect(main).toContainText("Nothing matches");
    await open("certificates?q=*.example.com");
    await expect(row(page, "")).toHaveText([/shop\/named.* UTC/]);
  });

  await test.step("a deletion lacks no details", async () => {
    rmSync(`${gateway.dir}/manifests/extra.yaml`);
    await open("changes?q=extra");
    await expect(main).toContainText("cut to its first 50 objects");
    await row(page, "remove hostname extra").getByRole("link").click();
    await expect(main).toContainText("Change at");
    await expect(main).not.toContainText("details are missing");
  });

  await test.step("a quiet Service without a ready pod needs attention, unlike one that is scaled to zero", async () => {
    await open("?host=nobody");
    await expect(card(page, "Edge hosts")).toBeVisible();
    await expect(main).toContainText("a host named “nobody”");
    await issue(page, "the Service shop/quiet has pods, but none is ready");
    const status = await gateway.command("status"); // rejects unless the exit code is 0
    expect(status).toContain("shop/quiet");
    expect(status).not.toContain("shop/zero");
    await eventually(async () => {
      expect(await gateway.request("quiet.example.com", "/zero")).toBe(503);
      await hurry(page);
      expect(await card(page, "Attention").innerText()).toContain("shop/zero");
    });
  });

  await test.step("dialogs show the present log level, and warn of a restart", async () => {
    await page.getByRole("button", { name: "Set log level" }).press("Enter");
    await expect(dialog).toContainText("The present level is info");
    await page.keyboard.press("Escape");
    gateway.configure({ metrics: { listen: "127.0.0.1:9750" }, proxy: { mode: "managed", stopWithDaemon: false, workerProcesses: 1 } });
    await page.getByRole("button", { name: "Reload" }).press("Enter");
    await dialog.locator(".primary").click();
    await expect(dialog.locator(".notice.warn")).toContainText("systemctl restart headgate");
    await page.keyboard.press("Escape");
    gateway.configure({});
    await gateway.command("reload");
  });

  let link = "";
  await test.step("a certificate keeps its expiry, and a route its link, across a broken Secret and a restart", async () => {
    await open("routes?q=store");
    await row(page, "store.example.com").nth(1).getByRole("link").first().click();
    await expect(card(page, "Route")).toContainText("spec.rules[1]");
    link = page.url();
    await follow(page, "Explain a request");
    await expect(main).toContainText("The link leaves out the route's conditions");
    certificate.stringData["tls.key"] = secret("shop", 90).stringData["tls.key"];
    gateway.write("manifests/secret.yaml", manifests([certificate]));
    for (const restarts of [false, true]) {
      if (restarts) await gateway.restartDaemon();
      await open("certificates?q=shop/shop");
      await expect(row(page, "shop/shop")).toContainText(/last good certificate.*in 47 h.*Example CA/);
      await open("");
      await issue(page, "the certificate shop/shop expires");
      expect(await gateway.command("status")).toContain("the certificate shop/shop expires");
      const metrics = await (await fetch("http://127.0.0.1:9701/metrics")).text();
      expect(metrics).toContain('headgate_build_certificate_expiry_timestamp_seconds{certificate="shop/shop"}');
    }
    await page.goto(link);
    await expect(card(page, "Route")).toContainText("spec.rules[1]");
  });

  await test.step("without the daemon, a new search has no rows and a sign-out fails visibly", async () => {
    await open("routes");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("Routes 15");
    expect((await gateway.status()).counts.routes).toBe(15);
    await gateway.stop();
    await page.getByRole("searchbox").fill("staff");
    await expect(row(page, "")).toHaveCount(0);
    await page.getByRole("button", { name: "Sign out" }).click();
    await expect(main).toContainText("You are still signed in");
  });

  await test.step("the last good state has as many routes as its list, and the same links to them", async () => {
    renameSync(`${gateway.dir}/manifests`, `${gateway.dir}/moved`);
    await gateway.start({ lastKnownGood: true });
    await eventually(async () => expect((await gateway.status()).counts.routes).toBe(15));
    await page.getByRole("button", { name: "Sign out" }).click();
    await expect(main).toContainText("Sign in to headgate");
    await gateway.signIn(page);
    await expect(main).toContainText("15 routes ·");
    await page.goto(link);
    await expect(card(page, "Route")).toContainText("header x-token=[redacted");
    await open("routes");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("Routes 15");
    await row(page, "store.example.com").nth(1).getByRole("link").first().click();
    await expect(page).toHaveURL(link);
    await open("changes/steering");
    await expect(row(page, "logOut")).toBeVisible();
  });
});

test("a reload lists the routes that it closes, and absent VIPs are not known", async ({ page, gateway }) => {
  const vip = { addresses: ["198.51.100.10"], interface: "eth0" };
  const snippet = ingress("old", { "/": "web" }, { annotations: { "configuration-snippet": "deny 203.0.113.7;" } });
  gateway.configure({ vip });
  gateway.write("manifests/shop.yaml", manifests([snippet, ...service("web", [true])]));
  await gateway.start();
  await gateway.signIn(page);
  await expect(card(page, "VIPs")).toContainText("not known");
  await follow(page, "VIPs");
  await expect(page.getByRole("main")).toContainText("The VIPs are not known");
  await follow(page, "Overview");
  gateway.configure({ vip, policies: [{ use: "shop/absent" }] });
  await page.getByRole("button", { name: "Reload" }).press("Enter");
  await expect(page.getByRole("dialog")).toContainText(/will be refused.*shop\/absent.*1 route.*old\.example\.com/s);
  await confirm(page, "bad", "shop/absent");
  await hurry(page);
  await follow(page, "Routes");
  await follow(page, "old.example.com/");
  await expect(card(page, "Settings").locator("dt", { hasText: "configuration-snippet" })).toBeVisible();
});
