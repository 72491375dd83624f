// Links from Imprint and from Apache Kafka: the page says what the dry run of a failover says.

/** @import { Page } from "playwright-core" */
/** @import { Link } from "../../node/console/types.js" */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { audited } from "./audited.js";
import { browserTests, card, column, eventually, hasCount, hasTexts, review, see } from "./browser.js";
import { Cluster, freeAddresses, ROOT } from "./cluster.js";
import { sentence } from "./figures.js";

const test = await browserTests();
const run = promisify(execFile);

/**
 * Declares a test with a standby, and a source that it has to start.
 * @param {string} name
 * @param {(page: Page, sites: { here: Cluster, source: Cluster, open: (user?: string) => Promise<void> }) => Promise<void>} body
 */
function testSites(name, body) {
  test(name, async (page) => {
    const [here, source] = [new Cluster(), new Cluster()];
    const { start, open } = audited(here);
    try {
      await start({ "mirror.interval": "500ms", "mirror.sources_dir": here.dir });
      await body(page, { here, source, open: (user) => open(page, "mirrors", user) });
    } finally {
      await Promise.all([here.stop(), source.stop()]);
    }
  });
}

/** @type {(page: Page, text: RegExp) => Promise<unknown>} */
const loses = (page, text) =>
  eventually(async () => assert.match(await page.locator("dt:text('a failover loses') + dd").innerText(), text));

/**
 * Starts one broker, which ends with `cluster`, and waits until clients see it.
 * @param {Cluster} cluster
 */
async function startKafka(cluster) {
  const jars = (await run(join(ROOT, "cluster-tests/scripts/kafka-jars.sh"))).stdout.trim();
  const [broker, controller] = await freeAddresses(2);
  const file = join(cluster.dir, "kafka.properties");
  const properties = [
    "process.roles=broker,controller",
    "node.id=1",
    `controller.quorum.voters=1@${controller}`,
    "controller.listener.names=CONTROLLER",
    `listeners=PLAINTEXT://${broker},CONTROLLER://${controller}`,
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    `log.dirs=${join(cluster.dir, "kafka")}`,
    "num.partitions=2",
    "offsets.topic.replication.factor=1",
  ];
  writeFileSync(file, properties.join("\n"));
  const java = ["-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", `${jars}/*`];
  await run("java", [...java, "kafka.tools.StorageTool", "format", "-t", "aW1wcmludC1iZW5jaG1hcg", "-c", file]);
  const child = cluster.spawn("java", [...java, "kafka.Kafka", file]);
  await run("java", [...java, "org.apache.kafka.tools.ClusterTool", "list-endpoints", "-b", broker]);
  return { broker, child };
}

testSites("a failover's loss is the lag of all partitions, with its age", async (page, { here, source, open }) => {
  await audited(source).start();
  await source.run("topic create wide -p 6");
  await source.run("user create link --no-password");
  await source.run("acl grant link backup --cluster");
  const token = await source.run("user token create link");
  writeFileSync(join(here.dir, "main.toml"), `imprint = '${source.env.IMPRINT_SERVER}'\ntoken = '${token}'`);
  await here.run("mirror create main --source main --topics *");
  await open();
  await see(card(page, "Mirrors of main"), "Mirroring");
  await source.run("acl deny * read --topic wide");
  await see(card(page, "A switch from main now"), "5 more of its partitions");
  for (const partition of [0, 1, 2, 3, 4, 5])
    await source.run(`produce wide -p ${partition}`, "x\n".repeat(1000 * (partition + 1)));
  await loses(page, /^21,000 as of /);
  await source.stopNode(1);
  await see(card(page, "A switch from main now"), "The source was last seen");
  await loses(page, /^21,000 as of [\d.]+ (s|min) ago$/);
  await see(card(page, "A switch from main now"), "A failover loses 21000 record(s) as of");
  await review(page, "mirrors-lag");
  const table = card(page, "A switch from main now").locator(".scroll");
  assert.ok(await table.evaluate((element) => element.scrollWidth <= element.clientWidth), "long findings wrap");

  // A node keeps the source's ends only in memory.
  await here.stopNode(1);
  here.startNode(1);
  await loses(page, /^unknown \(.+\)$/);
  assert.match(await column(card(page, "Mirrors of main"), 4).innerText(), /^unknown/);
});

testSites("a link that follows nothing has the findings of the dry run", async (page, { here, source, open }) => {
  await source.start({});
  await source.run("topic create orders");
  await here.run(`mirror create main --imprint ${source.env.IMPRINT_SERVER} --topics * --follow none`);
  await open();
  const expected = ["schemas", "users and rights", "queue settings"].map((part) => `not followed: ${part}`);
  await eventually(async () => {
    /** @type {Link} */
    const link = JSON.parse(await here.run("mirror failover --link main --dry-run -o json")).link;
    assert.deepEqual(
      link.verdict.findings.map((one) => one.text),
      expected,
    );
  });
  await hasTexts(
    column(card(page, "A switch from main now"), 3),
    expected.map((text) => `N${text.slice(1)}.`),
  );
});

testSites("a default link has the findings of the dry run", async (page, { here, source, open }) => {
  await source.start({});
  await source.run("topic create orders");
  await here.run(`mirror create main --imprint ${source.env.IMPRINT_SERVER} --topics *`);
  await open();
  await eventually(async () => {
    /** @type {Link} */
    const link = JSON.parse(await here.run("mirror failover --link main --dry-run -o json")).link;
    const planned = link.verdict.findings.map((one) => sentence(one.text));
    assert.ok(planned.includes("Not followed: users and rights."), planned.join());
    assert.deepEqual(await column(card(page, "A switch from main now"), 3).allTextContents(), planned);
  });
});

testSites("a user with few rights is told what the page leaves out", async (page, { here, source, open }) => {
  await source.start({});
  await source.run("topic create secret");
  await here.run(`mirror create main --imprint ${source.env.IMPRINT_SERVER} --topics * --follow none`);
  await here.run("user create watcher");
  await here.run("acl grant watcher describe --cluster-only");
  await source.run("topic delete secret --yes");
  await eventually(async () => assert.match(await here.run("mirror status"), /is halted/));
  await open("watcher");
  await see(card(page, "Mirrors of main"), "You may not list 1 more mirror.");
  await see(card(page, "A switch from main now"), "about what you may not list");
  await hasCount(page.getByText(/secret|No topic matches|Nothing is known/), 0);
});

testSites("a link from Apache Kafka is shown, also once its broker is lost", async (page, { here, source, open }) => {
  const { broker, child } = await startKafka(source);
  const producing = run("kcat", ["-P", "-b", broker, "-t", "orders"]);
  producing.child.stdin?.end("a\nb\nc\n");
  await producing;
  await here.run(`mirror create old --kafka ${broker} --topics orders`);
  await open();
  await see(page, `Kafka at ${broker}`);
  for (const [at, text] of ["orders", "Mirroring", "2", "0"].entries())
    await hasTexts(column(card(page, "Mirrors of old"), at + 1), [text]);
  assert.deepEqual((await here.run("consume orders -e")).split("\n").sort(), ["a", "b", "c"]);
  child.kill("SIGKILL");
  await see(card(page, "A switch from old now"), "The source was last seen");
  await loses(page, /^0 as of [\d.]+ (s|min) ago$/);
});
