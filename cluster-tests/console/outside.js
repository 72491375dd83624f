// Stand-ins for outside services, on loopback.

/** @import { IncomingMessage } from "node:http" */
/** @import { AddressInfo } from "node:net" */
import { once } from "node:events";
import { createServer } from "node:http";
import { after } from "node:test";

/**
 * Serves JSON until the file's tests end, and returns the URL.
 * @param {(path: string, request: IncomingMessage) => object | number | undefined} answer A body, a status, or nothing for 404.
 */
export async function serveJson(answer) {
  const server = createServer((request, response) => {
    const found = answer(`${request.url}`.split("?")[0], request) ?? 404;
    const [status, body] = typeof found === "number" ? [found, {}] : [200, found];
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${/** @type {AddressInfo} */ (server.address()).port}`;
}

/** A schema registry with Confluent's API, which requires a login. */
export async function outsideRegistry() {
  /** @type {{ subject: string, id: number, schema: string }[]} */
  const versions = [];
  const registry = {
    url: "",
    credentials: "node:made-up",
    isDown: false,
    /** @type {(subject: string, id: number, fields: object[]) => void} */
    register: (subject, id, fields) =>
      versions.push({ subject, id, schema: JSON.stringify({ type: "record", name: "Row", fields }) }),
  };
  registry.url = await serveJson((path, { headers }) => {
    if (registry.isDown) return 503;
    if (headers.authorization !== `Basic ${btoa(registry.credentials)}`) return 401;
    const uses = versions.filter(({ id }) => path === `/schemas/ids/${id}/versions`);
    if (uses.length > 0) return uses;
    return versions.findLast(({ subject, id }) => [`/schemas/ids/${id}`, `/subjects/${subject}/versions/latest`].includes(path));
  });
  return registry;
}
