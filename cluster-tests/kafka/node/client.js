// Produces, consumes or rewinds a group with KafkaJS.

import { readFileSync } from "node:fs";
import kafkajs from "kafkajs";

const [command, bootstrap, topic, groupId, count] = process.argv.slice(2);
// KafkaJS logs through this, and standard output is for the records.
console.info = console.error;
const kafka = new kafkajs.Kafka({ brokers: bootstrap.split(",") });

/**
 * @param {string} line
 * @returns {import("kafkajs").Message}
 */
function parse(line) {
  const [key, timestamp, headers, value] = line.split("\t");
  return { key, timestamp, value, headers: Object.fromEntries(headers.split(",").map((header) => header.split("="))) };
}

/** @returns {Promise<void>} */
async function produce() {
  const producer = kafka.producer();
  await producer.connect();
  const compression = kafkajs.CompressionTypes[process.env.COMPRESSION === "gzip" ? "GZIP" : "None"];
  await producer.send({ topic, compression, messages: readFileSync(0, "utf8").trimEnd().split("\n").map(parse) });
  await producer.disconnect();
}

/** @returns {Promise<void>} */
async function consume() {
  const consumer = kafka.consumer({ groupId });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  let left = Number(count);
  const done = new Promise((resolve, reject) => {
    consumer.on(consumer.events.END_BATCH_PROCESS, () => left <= 0 && resolve(undefined));
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
  });
  await consumer.run({
    eachMessage: async ({ message }) => {
      const headers = Object.entries(message.headers ?? {}).map(([name, value]) => `${name}=${value}`);
      console.log([message.key, message.timestamp, headers.join(","), message.value].join("\t"));
      left -= 1;
    },
  });
  await done;
  await consumer.disconnect();
}

/**
 * The reset commits -2, and the fetch resolves and commits it.
 * @returns {Promise<void>}
 */
async function rewind() {
  const admin = kafka.admin();
  await admin.connect();
  await admin.resetOffsets({ groupId, topic, earliest: true });
  for (const resolveOffsets of [false, true]) {
    const [{ partitions }] = await admin.fetchOffsets({ groupId, topics: [topic], resolveOffsets });
    console.log(partitions.map(({ offset }) => offset).join(" "));
  }
  await admin.disconnect();
}

/** @type {Record<string, () => Promise<void>>} */
const commands = { produce, consume, rewind };
await commands[command]();
