import { mkdirSync, renameSync } from "node:fs";
import { expect } from "@playwright/test";
import { card, confirm, follow, hurry, issue, look, row, runFirstPod, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, service } from "./manifests";

runFirstPod();

test("a mass deletion is held back until an admin accepts it", async ({ page, gateway }) => {
  const accept = card(page, "Attention").getByRole("button", { name: "Accept" });
  const [folder, aside] = [`${gateway.dir}/manifests`, `${gateway.dir}/aside`];
  // No listing confirms the loss of all routes, so the hold lasts as long as the test needs it.
  const emptyFolder = async () => {
    renameSync(folder, aside);
    mkdirSync(folder);
    await issue(page, "DeletionHeld");
  };
  const sites = Array.from({ length: 20 }, (_, at) => ingress(`site-${at}`, { "/": "web" }));
  gateway.write("manifests/sites.yaml", manifests([...sites, ...service("web", [true])]));
  await gateway.start();
  await gateway.signIn(page, "viewer");

  await test.step("clients are still served, and a viewer cannot accept", async () => {
    await emptyFolder();
    expect(await gateway.request("site-7.example.com")).toBe(200);
    await expect(page.getByRole("main")).toContainText("20 routes ·");
    await expect(card(page, "Edge hosts").locator("code")).toHaveText("headgate accept");
    await expect(card(page, "Edge hosts")).not.toContainText("`");
    await expect(accept).toHaveCount(0);
  });

  await test.step("a dialog that has outlived the hold confirms nothing", async () => {
    await gateway.signIn(page);
    await look(page, "deletion-held");
    await accept.press("Enter");
    renameSync(aside, folder);
    await expect(accept).toHaveCount(0);
    await confirm(page, "idle", "nothing was changed");
    expect(await gateway.request("site-7.example.com")).toBe(200);
  });

  await test.step("the routes go once the deletion is accepted, and nothing else needs attention", async () => {
    await emptyFolder();
    await accept.press("Enter");
    expect(await gateway.request("site-7.example.com")).toBe(200);
    await confirm(page, "good", "The deletion is confirmed");
    await eventually(async () => expect(await gateway.request("site-7.example.com")).toBe(404));
    await hurry(page);
    await expect(page.getByRole("main")).toContainText(/Nothing needs attention\s*0 routes ·/);
    await follow(page, "Changes");
    await follow(page, "Audit log");
    await expect(row(page, "accept")).toHaveText([/deletionOnly.*done/, /deletionOnly.*done/]);
  });
});
