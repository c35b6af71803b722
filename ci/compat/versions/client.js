// Uses a broker as a typical program does, with kafkajs: client.js BOOTSTRAP TOPIC
const { Kafka, logLevel } = require("kafkajs");

async function main(at, topic) {
  const kafka = new Kafka({ brokers: [at], logLevel: logLevel.NOTHING });
  const admin = kafka.admin();
  await admin.connect();
  await admin.createTopics({ topics: [{ topic, numPartitions: 2, replicationFactor: 1 }] });
  if (!(await admin.listTopics()).includes(topic)) throw new Error("the topic isn't listed");
  await admin.disconnect();
  const messages = (value) => [...Array(10).keys()].map((i) => ({ key: `k${i}`, value }));
  const plain = kafka.producer();
  await plain.connect();
  await plain.send({ topic, messages: messages("plain") });
  await plain.disconnect();
  const producer = kafka.producer({ transactionalId: topic, idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  for (const value of ["committed", "aborted", "committed"]) {
    const transaction = await producer.transaction();
    await transaction.send({ topic, messages: messages(value) });
    await (value === "aborted" ? transaction.abort() : transaction.commit());
  }
  await producer.disconnect();
  const consumer = kafka.consumer({ groupId: topic });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  const seen = {};
  let count = 0;
  await new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`read ${JSON.stringify(seen)}`)), 30000).unref();
    const eachMessage = async ({ message }) => {
      seen[message.value] = (seen[message.value] || 0) + 1;
      if (++count === 30) resolve();
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  if (seen.plain !== 10 || seen.committed !== 20) throw new Error(`read ${JSON.stringify(seen)}`);
}

main(process.argv[2], process.argv[3]).then(() => process.exit(0), (error) => {
  console.error(error.message);
  process.exit(1);
});
