// Uses a secured broker with kafkajs: secured.js FOLDER_OF_node_modules
// ci/compat/clients/secured.py describes what it does and its environment variables.
const fs = require('fs')
const { createRequire } = require('module')
const { Kafka, logLevel } = createRequire(process.argv[2] + '/')('kafkajs')
const { AT, CA, MECHANISM, NAME, SECRET, WRONG_SECRET } = process.env

// The secret is a password, a token or the file of a certificate.
function open(secret) {
  const ssl = { ca: [fs.readFileSync(CA)] }
  const settings = { brokers: [AT], ssl, logLevel: logLevel.NOTHING, retry: { retries: 0 } }
  settings.connectionTimeout = settings.authenticationTimeout = 15000
  if (MECHANISM === 'TLS') {
    if (secret) ssl.key = ssl.cert = fs.readFileSync(secret)
  } else if (MECHANISM === 'OAUTHBEARER') {
    settings.sasl = { mechanism: 'oauthbearer', oauthBearerProvider: async () => ({ value: secret }) }
  } else {
    settings.sasl = { mechanism: MECHANISM.toLowerCase(), username: NAME, password: secret }
  }
  return new Kafka(settings)
}

async function write(secret, topic) {
  const producer = open(secret).producer()
  try {
    await producer.connect()
    await producer.send({ topic, messages: [...Array(10).keys()].map(number => ({ value: String(number) })) })
  } finally {
    await producer.disconnect()
  }
}

async function read(secret, groupId) {
  const consumer = open(secret).consumer({ groupId, retry: { retries: 5 } })
  await consumer.connect()
  await consumer.subscribe({ topics: [NAME], fromBeginning: true })
  let count = 0
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => reject(payload.error))
    consumer.run({ eachMessage: async () => { if (++count === 10) resolve() } }).catch(reject)
  }).finally(() => consumer.disconnect())
}

async function refused(what, pattern, attempt) {
  const error = await attempt.then(() => null, error => error)
  const text = error && `${error.type} ${error.name} ${error.message}`
  if (!pattern.test(text)) throw new Error(`${what}: ${text}`)
}

async function main() {
  await write(SECRET, NAME)
  await read(SECRET, NAME)
  await refused('another topic', /topic authorization failed/i, write(SECRET, 'forbidden'))
  // kafkajs doesn't tell why it can't have a group's coordinator.
  await refused('another group', /GroupCoordinatorNotFound/, read(SECRET, 'forbidden'))
  const refusal = /Authentication|ConnectionError|Closed connection|certificate required/
  await refused('a wrong secret', refusal, write(WRONG_SECRET, NAME))
}

main().then(() => process.exit(0), error => { console.error(error); process.exit(1) })
