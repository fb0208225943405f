import { expect } from "@playwright/test";
import { card, follow, row, runFirstPod, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, service } from "./manifests";

runFirstPod();

// CI's gate runs this scenario. It uses no statistics, so nothing in it depends on the speed of the machine.
test("an admin signs in, finds a route, has a request explained, and signs out", async ({ page, gateway }) => {
  gateway.write("manifests/shop.yaml", manifests([ingress("blog", { "/": "web" }), ...service("web", [true])]));
  await gateway.start();
  await eventually(async () => expect(await gateway.request("blog.example.com")).toBe(200));
  await gateway.signIn(page);

  await follow(page, "Routes");
  await expect(row(page, "blog.example.com")).toBeVisible();
  await follow(page, "blog.example.com/");
  await expect(card(page, "Route")).toContainText("shop/blog");

  await follow(page, "Ask");
  await page.getByLabel("URL or curl").fill("http://blog.example.com/");
  await page.keyboard.press("Enter");
  await expect(card(page, "How the request is routed")).toContainText("shop/web");

  await page.getByRole("button", { name: "Sign out" }).click();
  await expect(page.getByRole("main")).toContainText("Sign in to headgate");
});
