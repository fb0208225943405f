import { readdirSync, readFileSync } from "node:fs";
import { cpus } from "node:os";
import { setTimeout } from "node:timers/promises";
import { expect, type Page } from "@playwright/test";
import { test } from "./fixtures";
import { largeSite } from "./manifests";

const quick = Boolean(process.env.QUICK);
const loads = quick ? 3 : 7;
/** As long as the page waits between two questions. */
const idleMs = 3000;

const median = (values: number[]) => Number((values.sort((a, b) => a - b)[values.length >> 1] ?? 0).toPrecision(3));

/** The time that all threads of some processes have spent on a core. */
function cpuMs(pids: number[]): number {
  const files = pids.flatMap((pid) => readdirSync(`/proc/${pid}/task`).map((task) => `/proc/${pid}/task/${task}/schedstat`));
  return files.reduce((sum, file) => sum + Number.parseInt(readFileSync(file, "utf8"), 10) / 1e6, 0);
}

/** Runs in the page, and marks the end of the first frame that has rows. */
function markRows() {
  const look = () => (document.querySelector("tbody tr") ? window.setTimeout(() => performance.mark("rows")) : requestAnimationFrame(look));
  look();
}

async function paint(page: Page, url: string) {
  const times: number[][] = [];
  for (let n = 0; n < loads; n++) {
    await page.goto("about:blank");
    await page.goto(url, { waitUntil: "commit" });
    await setTimeout(400); // asking the page meanwhile would slow it down
    const marks = await page.waitForFunction(() => {
      const entries = ["first-contentful-paint", "rows"].flatMap((name) => performance.getEntriesByName(name));
      return entries.length === 2 && entries.map((entry) => entry.startTime);
    });
    times.push((await marks.jsonValue()) || []);
  }
  return { first_paint_ms: median(times.map(([first = 0]) => first)), with_data_ms: median(times.map((both) => Math.max(...both))) };
}

test("make bench-dashboard", async ({ page, gateway, browser }) => {
  for (const [at, text] of largeSite(quick ? 500 : 10_000).entries()) gateway.write(`manifests/${at}.yaml`, text);
  await gateway.start();
  const { pid, proxy, counts } = await gateway.status();
  expect(counts.routes).toBe(50_000);
  const nginx = [proxy.masterPid, ...(proxy.workers ?? []).map((worker) => worker.pid)];
  const idle = async (url: string) => {
    await page.goto(url);
    await setTimeout(500);
    // The median leaves out what the daemon does now and then anyway, such as collecting garbage.
    const percent = async (pids: number[]) => {
      const shares: number[] = [];
      for (let n = 0; n < loads; n++) {
        const before = cpuMs(pids);
        await setTimeout(idleMs);
        shares.push((100 * (cpuMs(pids) - before)) / idleMs);
      }
      return median(shares);
    };
    const [daemon, proxy] = await Promise.all([percent([pid]), percent(nginx)]);
    return { daemon_cpu_percent: daemon, proxy_cpu_percent: proxy };
  };

  await gateway.signIn(page);
  await page.addInitScript(markRows);
  const devtools = await page.context().newCDPSession(page);
  await devtools.send("Network.enable");
  await devtools.send("Network.setCacheDisabled", { cacheDisabled: true });
  const routesUrl = `${gateway.url}#/routes?q=site+p3&sort=rate`;
  const [overview, routes] = [await paint(page, gateway.url), await paint(page, routesUrl)];
  const result = {
    overview: { ...overview, ...(await idle(gateway.url)) },
    routes: { ...routes, ...(await idle(routesUrl)) },
    closed: await idle("about:blank"),
  };

  console.log(`${cpus().length} cores of ${cpus()[0]?.model}, Chromium ${browser.version()}; 50,000 routes of ${counts.hosts} hosts`);
  console.log(
    `medians of ${loads}; paint: loads without the cache; CPU: share of one core over ${idleMs / 1000} s; routes: searched and sorted`,
  );
  console.table(result);
  console.log(`RESULT ${JSON.stringify(result)}`);
});
