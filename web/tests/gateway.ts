import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, copyFileSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { networkInterfaces, tmpdir } from "node:os";
import { promisify } from "node:util";
import { expect, type Page } from "@playwright/test";
import type { AdminStatus } from "../src/api.gen";

const binary = process.env.HEADGATE_TEST_BINARY ?? "";
const env = { PATH: process.env.PATH, HEADGATE_PROXY_BINARY: process.env.HEADGATE_PROXY_BINARY };

export const eventually = (check: () => Promise<void>) => expect(check).toPass({ timeout: 240_000, intervals: [100, 250] });

/** A daemon with its nginx, over a folder of manifests. */
export class Gateway {
  readonly dir = mkdtempSync(`${tmpdir()}/headgate-`);
  readonly url: string;
  /** The value of dashboard.url. */
  publicUrl?: string;
  log = "";
  daemon?: ChildProcess;
  private vip?: ChildProcess;
  private readonly config = ["--config", `${this.dir}/headgate.yaml`];

  constructor(readonly number: number) {
    if (Object.keys(networkInterfaces()).join() !== "lo")
      throw new Error("The ports are fixed: `go test ./test/integration/dashboard` makes a network namespace.");
    this.url = `http://127.0.0.1:${9800 + number}/`;
    chmodSync(this.dir, 0o755); // for nginx's workers
    mkdirSync(`${this.dir}/manifests`);
    this.configure({});
    copyFileSync("../examples/quickstart/ingressclass.yaml", `${this.dir}/manifests/class.yaml`);
  }

  configure(keys: { dashboard?: { url?: string; service?: string; tokens?: object[] }; [key: string]: unknown }) {
    this.publicUrl = keys.dashboard?.url;
    const config = {
      manifests: [`${this.dir}/manifests`],
      stateDir: `${this.dir}/state`,
      runtimeDir: `${this.dir}/run`,
      listeners: { http: [`0.0.0.0:${8080 + this.number}`], https: [`0.0.0.0:${8440 + this.number}`] },
      proxy: { mode: "managed", stopWithDaemon: true, workerProcesses: 1 },
      upstreams: { allowLoopback: true },
      metrics: { listen: `127.0.0.1:${9700 + this.number}` },
      ...keys,
      dashboard: { listen: new URL(this.url).host, ...keys.dashboard },
    };
    this.write("headgate.yaml", JSON.stringify(config));
  }

  /** Replaces a file atomically, and returns its path. */
  write(name: string, text: string): string {
    writeFileSync(`${this.dir}/next`, text, { mode: 0o600 });
    renameSync(`${this.dir}/next`, `${this.dir}/${name}`);
    return `${this.dir}/${name}`;
  }

  async command(...words: string[]): Promise<string> {
    return (await promisify(execFile)(binary, [...words, ...this.config], { env })).stdout;
  }

  async status(): Promise<AdminStatus> {
    return JSON.parse(await this.command("status", "-o", "json").catch((degraded: { stdout: string }) => degraded.stdout));
  }

  private spawn(program: string, ...words: string[]): ChildProcess {
    const child = spawn(program, [...words, ...this.config], { env, stdio: ["ignore", "ignore", "pipe"] });
    child.stderr.on("data", (text) => {
      this.log += text;
    });
    return child;
  }

  async start(until: Partial<AdminStatus> = { ready: true }) {
    this.daemon = this.spawn(binary, "run");
    await eventually(async () => {
      if (this.daemon?.exitCode === null) expect(await this.status()).toMatchObject(until);
    });
    expect(this.daemon.exitCode, this.log).toBeNull();
  }

  /** Starts the VIP process on a LAN, where this host is 192.0.2.NUMBER on eth0. */
  startVip() {
    this.vip = this.spawn("nsenter", `--net=${process.env[`HEADGATE_TEST_NETNS${this.number}`]}`, binary, "vip", "run");
  }

  async restartDaemon() {
    if (this.daemon?.kill()) await once(this.daemon, "exit");
    await this.start();
  }

  async stop() {
    for (const child of [this.vip, this.daemon]) if (child?.kill()) await once(child, "exit");
  }

  async remove() {
    await this.stop();
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }

  /** Opens a one-time link, and returns it. */
  async signIn(page: Page, role = "admin"): Promise<string> {
    const { url } = JSON.parse(await this.command("dashboard", "--role", role, "-o", "json"));
    await page.goto(url);
    await expect(page.getByRole("region", { name: "Edge hosts" })).toBeVisible();
    return url;
  }

  /** Sends a request through the proxy, and returns its status. */
  request(host: string, path = "/", headers: Record<string, string> = {}): Promise<number | undefined> {
    return new Promise((resolve, reject) => {
      const target = { host: "127.0.0.1", port: 8080 + this.number, path, headers: { host, ...headers }, agent: false };
      get(target, (response) => resolve(response.resume().statusCode)).on("error", reject);
    });
  }
}
