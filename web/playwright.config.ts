import { existsSync } from "node:fs";
import { defineConfig } from "@playwright/test";

const chromium = process.env.PATH?.split(":")
  .map((folder) => `${folder}/chromium`)
  .find(existsSync);

const withExampleComAt = (address: string) => ({
  ignoreHTTPSErrors: true,
  launchOptions: {
    executablePath: chromium,
    args: ["--disable-gpu", "--no-proxy-server", `--host-resolver-rules=MAP *.example.com ${address}`],
  },
});

export default defineConfig({
  testDir: "tests",
  outputDir: "../test-artifacts/playwright",
  projects: [
    { name: "tests", testMatch: "*.spec.ts", use: withExampleComAt("127.0.0.1") },
    { name: "first-visit", testMatch: "first-visit.browser.ts" },
    { name: "manual", testMatch: "manual.browser.ts" },
    { name: "bench", testMatch: "*.bench.ts" },
    { name: "login", testMatch: "login.browser.ts", use: withExampleComAt("192.0.2.10") },
  ],
  workers: 1,
  maxFailures: 1,
  forbidOnly: true,
  reporter: "list",
  // The machine may be busy with other tests.
  timeout: 480_000,
  expect: { timeout: 120_000 },
  use: {
    actionTimeout: 120_000,
    viewport: { width: 1360, height: 860 },
    launchOptions: { executablePath: chromium, args: ["--disable-gpu"] },
  },
});
