// A cluster of real `imprint serve` processes on free loopback ports.

/** @import { ChildProcess } from "node:child_process" */
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { promisify } from "node:util";

export const ROOT = resolve(import.meta.dirname, "../..");
export const TARGET = resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target");
export const IMPRINT = resolve(ROOT, process.env.CLUSTER_TESTS_BIN ?? join(TARGET, "debug/imprint"));

/** Below the ports that the kernel hands out, which an outgoing connection could take while a node is down. */
const [FIRST_PORT, PORTS] = [31_700, 1000];
let taken = randomInt(PORTS);

/** @param {number} count */
export async function freeAddresses(count) {
  const addresses = [];
  while (addresses.length < count) {
    const port = FIRST_PORT + (taken++ % PORTS);
    if (await isFree(port)) addresses.push(`127.0.0.1:${port}`);
  }
  return addresses;
}

/** @param {number} port */
async function isFree(port) {
  const server = createServer().listen(port, "127.0.0.1");
  try {
    await once(server, "listening");
  } catch (error) {
    if (/** @type {NodeJS.ErrnoException} */ (error).code === "EADDRINUSE") return false;
    throw error;
  }
  await once(server.close(), "close");
  return true;
}

export class Cluster {
  dir = mkdtempSync(join(tmpdir(), "imprint-console-"));
  /**
   * For the command line, which must not see the developer's contexts.
   * @type {NodeJS.ProcessEnv}
   */
  env = { PATH: process.env.PATH, XDG_CONFIG_HOME: this.dir };
  /** @type {Record<string, string>[]} */
  settings = [];
  /** @type {ChildProcess[]} */
  nodes = [];
  /** @type {Set<ChildProcess>} */
  #running = new Set();

  /** @param {...Record<string, string>} nodes The extra settings of each. */
  async start(...nodes) {
    const free = await freeAddresses(4 * nodes.length);
    const peers = free.splice(0, nodes.length);
    this.settings = nodes.map((extra, at) => ({
      node_id: `${at + 1}`,
      data_dir: join(this.dir, `${at + 1}`),
      seeds: peers.join(),
      log_level: "error,audit=off",
      "storage.disk_reserve": "0",
      "listen.peer": peers[at],
      "listen.client": free[3 * at],
      "listen.http": free[3 * at + 1],
      "kafka.listeners": free[3 * at + 2],
      ...extra,
    }));
    this.env.IMPRINT_SERVER = this.settings.map((node) => node["listen.client"]).join();
    nodes.forEach((_, at) => this.startNode(at + 1));
    for (const node of this.settings) await this.run(`cluster wait-ready --local --server ${node["listen.client"]}`);
  }

  /**
   * @param {number} id
   * @param {string[]} wrapper A command that becomes the node, whose command line is appended to it.
   */
  startNode(id, wrapper = []) {
    const args = Object.entries(this.settings[id - 1]).map(([key, value]) => `--set=${key}=${value}`);
    const [program, ...rest] = [...wrapper, IMPRINT, "serve", ...args];
    this.nodes[id - 1] = this.spawn(program, rest, wrapper.length ? { PATH: process.env.PATH } : {});
    this.nodes[id - 1].stderr?.on("data", (lines) => console.error(`node ${id}: ${lines}`));
  }

  /**
   * @param {number} id
   * @param {NodeJS.Signals} signal
   */
  async stopNode(id, signal = "SIGKILL") {
    this.nodes[id - 1].kill(signal);
    await once(this.nodes[id - 1], "exit");
  }

  url(id = 1) {
    const node = this.settings[id - 1];
    return `${node["tls.cert"] ? "https" : "http"}://${node["listen.http"]}/`;
  }

  /**
   * Runs a command of `imprint` that must succeed, and returns its output.
   * @param {string} line Split at spaces.
   * @param {string | Buffer} [input]
   */
  async run(line, input) {
    const running = promisify(execFile)(IMPRINT, [...line.split(" "), "--timeout=120s"], { env: this.env });
    running.child.stdin?.end(input);
    return (await running).stdout.trim();
  }

  /**
   * Runs a command of `imprint` that may fail. It asks only node 1, as that node's console does.
   * @param {string} line Split at spaces.
   * @param {string} [user]
   * @returns {Promise<{ status: unknown, stdout: string, stderr: string }>}
   */
  attempt(line, user = this.env.IMPRINT_USER) {
    const env = { ...this.env, IMPRINT_USER: user, IMPRINT_SERVER: this.settings[0]["listen.client"] };
    return new Promise((resolve) => {
      execFile(IMPRINT, line.split(" "), { env }, (error, stdout, stderr) =>
        resolve({ status: error ? error.code : 0, stdout, stderr }),
      );
    });
  }

  /**
   * Starts a process that ends with the cluster.
   * @param {string} program
   * @param {string[]} args
   */
  spawn(program, args, env = this.env) {
    const child = spawn(program, args, { env, stdio: ["pipe", "ignore", "pipe"] });
    child.stderr.resume();
    child.on("exit", () => this.#running.delete(child));
    this.#running.add(child);
    return child;
  }

  async stop() {
    await Promise.all([...this.#running].map((child) => child.kill("SIGKILL") && once(child, "exit")));
    rmSync(this.dir, { recursive: true });
  }
}
